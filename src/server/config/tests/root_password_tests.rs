//! The variables for root's password are used, or the start is refused.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStringExt as _;

use crate::config::Outcome;
use crate::config::parse::parse_with;

/// The password that the server gets, or the message of a refusal.
fn password(flag: &str, variables: &[(&str, &[u8])]) -> Result<String, String> {
    let outcome = parse_with(
        [OsString::from(flag)],
        variables.iter().map(|(name, value)| (name.into(), OsString::from_vec(value.to_vec()))),
        |path| match path.to_str() {
            Some("x.yml") => Ok("name: a".into()),
            Some("secret") => Ok(" from file\n".into()),
            Some("empty") => Ok("\n".into()),
            _ => Err(ErrorKind::NotFound.into()),
        },
        |_| false,
        || None,
    );
    match outcome {
        Outcome::Run { config, .. } => Ok(config.root_password),
        Outcome::Fail { message, .. } | Outcome::Print(message) => Err(message),
    }
}

const PASSWORD: (&str, &[u8]) = ("ETCD_ROOT_PASSWORD", b"'p' ");
const FILE: &str = "ETCD_ROOT_PASSWORD_FILE";

#[test]
fn the_password_is_taken_as_it_is_unless_bitnamis_script_will_use_it() {
    for flag in ["--name=a", "--config-file=x.yml"] {
        assert_eq!(password(flag, &[PASSWORD]).unwrap(), "'p' ");
        assert_eq!(password(flag, &[PASSWORD, (FILE, b"secret")]).unwrap(), " from file");
        assert_eq!(password(flag, &[(PASSWORD.0, b""), (FILE, b"")]).unwrap(), "");
        assert_eq!(password(flag, &[PASSWORD, ("BITNAMI_APP_NAME", b"etcd")]).unwrap(), "");
    }
}

#[test]
fn a_password_that_cannot_be_used_prevents_the_start() {
    for flag in ["--name=a", "--config-file=x.yml"] {
        assert!(password(flag, &[(FILE, b"empty")]).unwrap_err().contains("it is empty"));
        assert!(password(flag, &[(PASSWORD.0, b"\xff")]).unwrap_err().contains("not UTF-8"));
        let message = password(flag, &[(FILE, b"s3cret")]).unwrap_err();
        assert!(message.contains("cannot read") && !message.contains("s3cret"), "{message}");
    }
    for flag in ["--test-members=3", "--listen-control-url=http://127.0.0.1:0"] {
        assert!(password(flag, &[PASSWORD]).unwrap_err().contains("cannot be used with"));
    }
}
