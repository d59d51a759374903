//! The objects that a test computes for the start of its control planes.

use serde::Serialize;

/// Collects the objects of [`Pool::apply`](crate::Pool::apply).
#[derive(Debug, Default)]
pub struct Manifests {
    /// Documents of YAML, of which JSON is a subset.
    pub(crate) text: String,
}

impl Manifests {
    /// Adds an object, such as `Widget::crd()`.
    ///
    /// # Panics
    /// If the object cannot be written as JSON.
    #[track_caller]
    pub fn add(&mut self, object: impl Serialize) -> &mut Manifests {
        match serde_json::to_string(&object) {
            Ok(json) => self.add_yaml(&json),
            Err(error) => {
                panic!("cannot write a manifest as JSON: {error}; give a Kubernetes object")
            }
        }
    }

    /// Adds the objects in a text, such as the output of `helm template`.
    pub fn add_yaml(&mut self, text: &str) -> &mut Manifests {
        self.text += &format!("---\n{}\n", text.trim_start_matches('\u{feff}'));
        self
    }
}
