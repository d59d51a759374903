//! Refuses JSON messages with duplicate fields.
//!
//! prost-reflect uses the last of two values. etcd refuses the body, as the JSON format of protocol
//! buffers requires. A field has two names in JSON, for example `range_end` and `rangeEnd`. Unknown
//! fields are ignored and can be repeated.
//!
//! This module also checks integers in strings (see [`super::integer`]).

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::HashSet;
use std::fmt;

use super::integer;
use prost_reflect::Kind;
use serde::de::{
    DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor,
};

/// A deserializer that fails if a field of a message is repeated, or if the value of an integer
/// field is neither an integer nor a list of integers. Other errors are detected when the message
/// is created.
pub(super) struct Unique<'a> {
    /// The type of the value: a message or an integer.
    pub(super) kind: Kind,
    /// Set if an integer in a string must be converted to plain digits.
    pub(super) rewrite: &'a Cell<bool>,
}

impl<'de> DeserializeSeed<'de> for Unique<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Unique<'_> {
    type Value = ();

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        text.write_str(if integer::is_integer(&self.kind) { "a whole number" } else { "JSON" })
    }

    fn visit_map<M: MapAccess<'de>>(self, mut fields: M) -> Result<(), M::Error> {
        let Kind::Message(message) = &self.kind else {
            return Err(M::Error::invalid_type(Unexpected::Map, &self));
        };
        let mut seen = HashSet::new();
        while let Some(name) = fields.next_key::<Cow<'_, str>>()? {
            let field =
                message.get_field_by_json_name(&name).or_else(|| message.get_field_by_name(&name));
            if let Some(field) = &field
                && !seen.insert(field.number())
            {
                return Err(M::Error::custom(format!("duplicate field {name:?}")));
            }
            match field.filter(|field| !field.is_map()).map(|field| field.kind()) {
                Some(kind) if matches!(kind, Kind::Message(_)) || integer::is_integer(&kind) => {
                    fields.next_value_seed(Unique { kind, rewrite: self.rewrite })?;
                }
                _ => drop(fields.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut values: S) -> Result<(), S::Error> {
        let value = || Unique { kind: self.kind.clone(), rewrite: self.rewrite };
        while values.next_element_seed(value())?.is_some() {}
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        if integer::is_integer(&self.kind) {
            let digits = integer::digits(text)
                .ok_or_else(|| E::custom(format!("invalid value for a whole number: {text:?}")))?;
            if matches!(digits, Cow::Owned(_)) {
                self.rewrite.set(true);
            }
        }
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        match self.kind {
            Kind::Message(_) => Ok(()),
            _ => Err(E::invalid_type(Unexpected::Bool(value), &self)),
        }
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }
}
