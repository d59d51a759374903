//! The store of a control plane: a new test cluster, or that of the `run` which has started this process.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use kvorum::config::Config;
use kvorum::testing::{Builder, Cluster};

use super::api::{Control, HOSTS};
use super::request;

/// The named client of a new cluster.
const CLIENT: &str = "api-server";

/// The variable that always has the endpoints of `run`, and that of its directory.
pub(super) const ENDPOINTS: &str = "KVORUM_TEST_ENDPOINTS";
pub(crate) const DIRECTORY: &str = "KVORUM_TEST_DIRECTORY";
/// The variable with the name of a process in `--clients`, and its value without that flag.
pub(crate) const INSTANCE: &str = "KVORUM_TEST_CLIENT";
pub(crate) const DEFAULT_INSTANCE: &str = "command";

/// The variables with the CA, the certificate and the key for clients.
pub(crate) const CERTIFICATES: [&str; 3] = ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"];
/// With this variable, `failover --supervised` tells `kvorum kubernetes` to restart its command, and not the API server.
pub(crate) const SUPERVISED: &str = "KVORUM_TEST_SUPERVISED";
/// A file in the directory of `run`. It sets the variables that lead `--ready`, `--probe` and `--check` to the control plane.
pub(crate) const FOR_SCRIPTS: &str = "kubernetes.env";

/// Like [`FOR_SCRIPTS`], for the control plane of one instance. That file leads to the one that was ready last.
pub(crate) fn for_scripts_of(instance: &str) -> String {
    format!("kubernetes-{instance}.env")
}

/// A file in the directory of `failover`, which says that it has cut this instance off.
pub(super) fn cut_off_marker_of(instance: &str) -> String {
    format!("kubernetes-{instance}.cut-off")
}

/// Whether `failover` has cut off the instance to which this process belongs.
pub(crate) fn is_cut_off() -> bool {
    let Some(directory) = std::env::var_os(DIRECTORY) else { return false };
    let Ok(instance) = std::env::var(INSTANCE) else { return false };
    PathBuf::from(directory).join(cut_off_marker_of(&instance)).exists()
}

/// Whether this process belongs to one of the instances that `--clients` names.
pub(crate) fn is_named_instance() -> bool {
    std::env::var(INSTANCE).is_ok_and(|name| !name.is_empty() && name != DEFAULT_INSTANCE)
}

/// Also refuses the `GET` of a web page whose name leads to 127.0.0.1. Every server refuses its other requests.
pub(crate) fn refuse_web_pages(member: &mut Config) {
    member.host_whitelist = HOSTS.map(str::to_owned).into();
}

pub(crate) struct Store {
    /// For the API server.
    pub(crate) endpoints: Vec<String>,
    /// For tools. Their requests meet no faults of clients, unless the cluster is that of `run`.
    pub(crate) own_endpoints: Vec<String>,
    /// The URL of the HTTP API.
    pub(crate) control: String,
    /// It is removed with the cluster.
    pub(crate) directory: PathBuf,
    pub(crate) own: Option<(Control, Arc<Cluster>)>,
}

impl Store {
    /// `port` is that of a new HTTP API. The faults of `run` wait for [`Store::ready`].
    pub(crate) async fn start(builder: Builder, port: u16) -> Result<Store, String> {
        if let Some(OuterRun { endpoints, control, directory }) = OuterRun::from_environment() {
            tell(&control, "starting")?;
            let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
            return Ok(Store {
                own_endpoints: endpoints.clone(),
                endpoints,
                control,
                directory: directory.into(),
                own: None,
            });
        }
        Store::start_own(builder, port).await
    }

    /// Starts a new cluster, also inside `run`.
    pub(crate) async fn start_own(builder: Builder, port: u16) -> Result<Store, String> {
        let text = |error: kvorum::testing::Error| error.to_string();
        let cluster = Arc::new(builder.start().await.map_err(text)?);
        let control = Control::open(Arc::clone(&cluster), port, false).await?;
        Ok(Store {
            endpoints: cluster.add_client(CLIENT).await.map_err(text)?,
            own_endpoints: cluster.endpoints(),
            control: control.url.clone(),
            directory: cluster.scratch_directory().map_err(text)?,
            own: Some((control, cluster)),
        })
    }

    /// The files of [`CERTIFICATES`], if the store has TLS.
    pub(crate) fn certificates(&self) -> Option<[OsString; 3]> {
        match &self.own {
            Some((_, cluster)) => cluster
                .certificates()
                .cloned()
                .map(|files| [files.ca, files.cert, files.key].map(Into::into)),
            None if self.endpoints.iter().any(|url| url.starts_with("https:")) => {
                let [ca, cert, key] = CERTIFICATES.map(std::env::var_os);
                Some([ca?, cert?, key?])
            }
            None => None,
        }
    }

    /// Connects to [`Store::own_endpoints`].
    pub(crate) async fn connect(&self) -> Result<kvorum::Client, kvorum::Error> {
        let connect = kvorum::Client::connect(self.own_endpoints.join(","));
        match self.certificates() {
            Some([ca, certificate, key]) => connect.ca_file(ca).certificate(certificate, key).await,
            None => connect.await,
        }
    }

    /// Lets the faults of `run` begin.
    pub(crate) fn ready(&self) -> Result<(), String> {
        if self.own.is_some() { Ok(()) } else { tell(&self.control, "ready") }
    }
}

/// The `run` or `failover` that has started this process.
struct OuterRun {
    endpoints: String,
    control: String,
    directory: String,
}

impl OuterRun {
    fn from_environment() -> Option<OuterRun> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Some(OuterRun {
            endpoints: variable(ENDPOINTS)?,
            control: variable(request::VARIABLE)?,
            directory: variable(DIRECTORY)?,
        })
    }
}

/// Runs a download. Inside `run` or `failover`, its time does not count against their timeouts.
pub(crate) fn announce_download<T>(
    download: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    let Some(run) = OuterRun::from_environment() else { return download() };
    // The download works without these requests.
    let _ = tell(&run.control, "download/started");
    let result = download();
    let _ = tell(&run.control, if result.is_ok() { "download/done" } else { "download/failed" });
    result
}

/// Tells `failover --supervised` that the command of this control plane has exited.
pub(crate) fn report_exit(control: &str, code: u8) -> Result<(), String> {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.append_pair("code", &code.to_string());
    if let Ok(name) = std::env::var(INSTANCE)
        && name != DEFAULT_INSTANCE
    {
        query.append_pair("instance", &name);
    }
    request::post(control, &format!("exited?{}", query.finish()))
}

/// With the ID of this process, `run` notices if the control plane ends before it is ready.
fn tell(control: &str, state: &str) -> Result<(), String> {
    request::post(control, &format!("{state}?kubernetes={}", std::process::id()))
}
