//! The flags of Kubernetes' servers. They are those of kubeadm, except where a comment gives a reason.
//! docs/kubernetes.md lists the differences that users can notice.

use std::ffi::OsString;
use std::path::Path;

use super::access::Access;
use super::credentials::{Credentials, FRONT_PROXY, OF_CONTROLLER_MANAGER, OF_SCHEDULER};
use super::user_flags::values_of;
use super::{Kubernetes, variables};

/// The flags of the API server that all three servers must agree on.
const SHARED: [&str; 2] = ["feature-gates", "emulated-version"];
/// The first one is that of kubeadm, and signs the tokens. The second one is an audience that tests can depend on.
const ISSUERS: [&str; 2] =
    ["https://kubernetes.default.svc.cluster.local", "https://kubernetes.default.svc"];

/// What the flags of all servers depend on.
pub(super) struct Flags<'a> {
    pub(super) options: &'a Kubernetes,
    pub(super) credentials: &'a Credentials,
    /// That of the control plane.
    pub(super) directory: &'a Path,
}

impl Flags<'_> {
    /// Those for the store, the port and the proxy are added by the caller, and then those of the user.
    pub(super) fn of_api_server(&self) -> Vec<OsString> {
        let Credentials { ca, server, front_proxy_ca, front_proxy, .. } = self.credentials;
        let mut flags = vec![
            flag("allow-privileged", "true"),
            flag("client-ca-file", &ca.certificate),
            flag("enable-bootstrap-token-auth", "true"),
            flag("proxy-client-cert-file", &front_proxy.certificate),
            flag("proxy-client-key-file", &front_proxy.key),
            flag("requestheader-allowed-names", FRONT_PROXY),
            flag("requestheader-client-ca-file", front_proxy_ca),
            flag("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
            flag("requestheader-group-headers", "X-Remote-Group"),
            flag("requestheader-username-headers", "X-Remote-User"),
            flag("service-account-key-file", &server.certificate),
            flag("service-account-signing-key-file", &server.key),
            flag("tls-cert-file", &server.certificate),
            flag("tls-private-key-file", &server.key),
            // Tests can depend on these addresses, which are not kubeadm's.
            flag("service-cluster-ip-range", variables::SERVICE_ADDRESSES),
            // Only this machine may reach the server. It would refuse its own Endpoints, so kvorum writes them.
            flag("bind-address", "127.0.0.1"),
            flag("advertise-address", "127.0.0.1"),
            flag("endpoint-reconciler-type", "none"),
        ];
        // The API server refuses an issuer twice.
        let issuers =
            ISSUERS.into_iter().filter(|issuer| !self.lists("service-account-issuer", issuer));
        flags.extend(issuers.map(|issuer| flag("service-account-issuer", issuer)));
        // The API server adds the user's modes to these. It refuses a mode twice, and modes beside a file with them.
        if self.values_of("authorization-config").is_empty() && self.options.opened.is_none() {
            let modes = ["Node", "RBAC"].into_iter();
            let new = modes.filter(|mode| !self.lists("authorization-mode", mode));
            flags.extend(new.map(|mode| flag("authorization-mode", mode)));
        }
        if !self.lists("disable-admission-plugins", "NodeRestriction") {
            flags.push(flag("enable-admission-plugins", "NodeRestriction"));
        }
        if !self.options.has_controllers {
            // As in envtest. Each pod would need a service account that only a controller creates.
            flags.push(flag("disable-admission-plugins", "ServiceAccount"));
        }
        flags
    }

    /// Those that follow the user's, because kvorum's own clients need them.
    pub(super) fn for_own_clients(&self, access: &Access) -> Vec<OsString> {
        let Credentials { server, tokens, .. } = self.credentials;
        let mut flags = vec![flag("token-auth-file", tokens)];
        if let Some(name) = access.server_name {
            let (certificate, key) = (server.certificate.display(), server.key.display());
            flags.push(flag("tls-sni-cert-key", format!("{certificate},{key}:{name}")));
        }
        flags
    }

    pub(super) fn of_scheduler(&self) -> Vec<OsString> {
        of_client(&self.directory.join(OF_SCHEDULER), &self.options.api_server_flags)
    }

    pub(super) fn of_controller_manager(&self) -> Vec<OsString> {
        let Credentials { ca, server, .. } = self.credentials;
        let kubeconfig = self.directory.join(OF_CONTROLLER_MANAGER);
        let mut flags = of_controller_manager(&kubeconfig, &self.options.api_server_flags);
        flags.extend([
            flag("cluster-signing-cert-file", &ca.certificate),
            flag("cluster-signing-key-file", &ca.key),
            flag("root-ca-file", &ca.certificate),
            flag("service-account-private-key-file", &server.key),
            flag("use-service-account-credentials", "true"),
        ]);
        let mut controllers = "*,bootstrapsigner,tokencleaner".to_owned();
        if self.options.nodes > 0 {
            // It would wait for the driver of the volumes.
            controllers += ",-attachdetach";
            // The nodes send no heartbeats. Their conditions still get the usual taints and evictions.
            flags.push(flag("node-monitor-grace-period", "10000h"));
        }
        flags.push(flag("controllers", controllers));
        flags
    }

    fn values_of(&self, name: &str) -> Vec<&str> {
        values_of(&self.options.api_server_flags, name)
    }

    /// Whether the user's flag with this name has this item in its list.
    fn lists(&self, name: &str, item: &str) -> bool {
        self.values_of(name).iter().any(|list| list.split(',').any(|one| one.trim() == item))
    }
}

/// Those that every controller manager of a test gets. It can write to the directory of `kubeconfig`.
pub(super) fn of_controller_manager(kubeconfig: &Path, of_api_server: &[String]) -> Vec<OsString> {
    let mut flags = of_client(kubeconfig, of_api_server);
    flags.extend([
        // Its start creates about 40 service accounts and their tokens. The usual burst would stretch that to seconds.
        flag("kube-api-burst", "200"),
        // The default is a directory of the system.
        flag("flex-volume-plugin-dir", kubeconfig.with_file_name("plugins")),
    ]);
    flags
}

fn of_client(kubeconfig: &Path, of_api_server: &[String]) -> Vec<OsString> {
    let mut flags = vec![
        flag("kubeconfig", kubeconfig),
        // Each is the only one, and would exit when the store has no leader for a while.
        flag("leader-elect", "false"),
        // Nobody reads its metrics, and parallel runs would need different ports.
        flag("secure-port", "0"),
    ];
    for name in SHARED {
        flags.extend(values_of(of_api_server, name).into_iter().map(|value| flag(name, value)));
    }
    flags
}

pub(super) fn flag(name: &str, value: impl Into<OsString>) -> OsString {
    [format!("--{name}=").into(), value.into()].into_iter().collect::<OsString>()
}
