//! How clients reach the API server, if the user's flags choose its address, its certificate or further tokens.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kvorum_member::os::input::{SETTINGS_BYTES_MAX, read_file};
use kvorum_server::config::decode_text;
use kvorum_testing::members::port::Port;

use super::user_flags::values_of;

/// A name in kvorum's certificate of the API server. A client that asks for it gets that certificate.
pub(super) const SERVER_NAME: &str = "kubernetes.default.svc.cluster.local";

/// See the module documentation.
pub(super) struct Access {
    pub(super) address: SocketAddr,
    /// The name that clients must ask for, if kvorum's certificate is not the default one, or lacks the address.
    pub(super) server_name: Option<&'static str>,
    /// The lines of the user's `--token-auth-file`. The API server reads only one such file.
    pub(super) tokens_of_user: String,
    /// Keeps other programs from getting the chosen port while the API server starts.
    _reservation: Option<Port>,
}

impl Access {
    /// Chooses a free port, unless the flags have one.
    pub(super) fn of(flags: &[String]) -> Result<Access, String> {
        let value = |name| values_of(flags, name).pop();
        let bound = match value("bind-address") {
            Some(text) => {
                text.parse().map_err(|_| invalid("bind-address", text, "an IP address"))?
            }
            None => IpAddr::V4(Ipv4Addr::LOCALHOST),
        };
        let (port, reservation) = match value("secure-port") {
            Some(text) => match text.parse() {
                Ok(port @ 1..) => (port, None),
                _ => return Err(invalid("secure-port", text, "a port from 1 to 65535")),
            },
            None => {
                let port = Port::reserve_at(SocketAddr::new(bound, 0)).map_err(|error| {
                    format!(
                        "the API server cannot listen on {bound}: {error}; check --api-server-flags"
                    )
                })?;
                (port.number, Some(port))
            }
        };
        let ip = match bound {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) | IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
                IpAddr::V4(Ipv4Addr::LOCALHOST)
            }
            ip => ip,
        };
        let needs_name = ip != Ipv4Addr::LOCALHOST || value("tls-cert-file").is_some();
        Ok(Access {
            address: SocketAddr::new(ip, port),
            server_name: needs_name.then_some(SERVER_NAME),
            tokens_of_user: value("token-auth-file").map_or(Ok(String::new()), read_tokens)?,
            _reservation: reservation,
        })
    }
}

fn invalid(name: &str, text: &str, expected: &str) -> String {
    format!("--api-server-flags has --{name}={text}; give {expected}")
}

fn read_tokens(path: &str) -> Result<String, String> {
    let unreadable = |error: String| {
        format!("cannot read --token-auth-file={path}: {error}; check --api-server-flags")
    };
    let bytes =
        read_file(path, SETTINGS_BYTES_MAX).map_err(|error| unreadable(error.to_string()))?;
    decode_text(&bytes).map_err(|error| unreadable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(flags: &str) -> Result<(String, bool), String> {
        let flags: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        Access::of(&flags).map(|access| (access.address.to_string(), access.server_name.is_some()))
    }

    #[test]
    fn clients_get_an_address_and_a_name_that_fit_the_flags() {
        for (flags, address, has_name) in [
            ("--secure-port=1 --secure-port 6443", "127.0.0.1:6443", false),
            ("--secure-port=6443 --bind-address=0.0.0.0", "127.0.0.1:6443", false),
            ("--secure-port=6443 --bind-address=127.0.0.2", "127.0.0.2:6443", true),
            ("--secure-port=6443 --tls-cert-file=own.crt", "127.0.0.1:6443", true),
        ] {
            assert_eq!(access(flags), Ok((address.to_owned(), has_name)), "{flags}");
        }
        for flag in ["--secure-port=0", "--bind-address=here", "--token-auth-file=/no/such/file"] {
            assert!(access(flag).unwrap_err().contains(flag), "{flag}");
        }
    }
}
