//! Calls to a kvorum or etcd in another process. The commands, the discovery service, test clusters and saved
//! states all use this client. [`Remote`] calls one server, and [`Endpoints`] chooses among several.
//!
//! | Module | Job |
//! |---|---|
//! | `endpoints` | sends a request to a usable endpoint, and repeats it if that is safe |
//! | `effect` | which requests are safe to repeat |
//! | `search`, `endpoint` | find an endpoint that passes a health check; keep the state of one |
//! | `server` | logs in at one server, and calls its methods |
//! | `link`, `wire` | the connections to one server; gRPC on one of them |
//! | `errors`, `unusable` | what a failed call means, for a program and for its user |

mod effect;
mod endpoint;
mod endpoints;
mod errors;
mod link;
mod paging;
mod search;
mod server;
mod single_flight;
mod unusable;
mod url;
mod wire;

pub use self::effect::Effect;
pub(crate) use self::endpoint::Endpoint;
pub use self::endpoint::{Need, RETRY_BACKOFF};
pub use self::endpoints::{Call, Endpoints, Failed, Policy};
pub(crate) use self::errors::is_lost;
pub(super) use self::errors::is_other_protocol;
pub use self::errors::{error_in, error_of};
pub use self::link::{Link, Purpose};
pub(crate) use self::paging::Page;
pub use self::paging::{Paging, decode};
pub use self::server::{Credentials, HEALTH_CHECK_KEY, Remote};
pub(crate) use self::server::{Repeats, Token};
pub use self::unusable::Unusable;
pub use self::url::{endpoint_url, has_tls};
