//! The store of a control plane: a new test cluster, or that of the `run` which has started this process.

use std::path::PathBuf;
use std::sync::Arc;

use kvorum::testing::{Builder, Cluster};

use super::api::Control;
use super::request;

/// The named client of a new cluster.
const CLIENT: &str = "api-server";

/// The variable that always has the endpoints of `run`, and that of its directory.
pub(super) const ENDPOINTS: &str = "KVORUM_TEST_ENDPOINTS";
pub(super) const DIRECTORY: &str = "KVORUM_TEST_DIRECTORY";

pub(super) struct Store {
    /// For the API server.
    pub(super) endpoints: Vec<String>,
    /// For tools. Their requests meet no faults of clients, unless the cluster is that of `run`.
    pub(super) own_endpoints: Vec<String>,
    /// The URL of the HTTP API.
    pub(super) control: String,
    /// It is removed with the cluster.
    pub(super) directory: PathBuf,
    pub(super) own: Option<(Control, Arc<Cluster>)>,
}

impl Store {
    /// `port` is that of a new HTTP API. The faults of `run` wait for [`Store::ready`].
    pub(super) async fn start(builder: Builder, port: u16) -> Result<Store, String> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        if let [Some(endpoints), Some(control), Some(directory)] =
            [ENDPOINTS, request::VARIABLE, DIRECTORY].map(variable)
        {
            request::post(&control, "starting")?;
            let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
            return Ok(Store {
                own_endpoints: endpoints.clone(),
                endpoints,
                control,
                directory: directory.into(),
                own: None,
            });
        }
        let text = |error: kvorum::testing::Error| error.to_string();
        let cluster =
            Arc::new(builder.etcd_errors().fail_without_majority().start().await.map_err(text)?);
        let control = Control::open(Arc::clone(&cluster), port, false).await?;
        Ok(Store {
            endpoints: cluster.add_client(CLIENT).await.map_err(text)?,
            own_endpoints: cluster.endpoints(),
            control: control.url.clone(),
            directory: cluster.scratch_directory().map_err(text)?,
            own: Some((control, cluster)),
        })
    }

    /// Lets the faults of `run` begin.
    pub(super) fn ready(&self) -> Result<(), String> {
        if self.own.is_some() { Ok(()) } else { request::post(&self.control, "ready") }
    }
}
