//! The certificates, tokens and kubeconfigs of a control plane.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use kvorum_server::tls::authority::{Authority, PemPair, Subject};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::Name;
use super::access::{Access, SERVER_NAME};
use super::user_flags::values_of;
use super::variables::{self, OF_ADMINISTRATOR};

/// The names of the other kubeconfigs.
pub(super) const OF_SERVICE_ACCOUNT: &str = "kubeconfig-service-account";
pub(super) const OF_CONTROLLER_MANAGER: &str = "kubeconfig-controller-manager";
pub(super) const OF_SCHEDULER: &str = "kubeconfig-scheduler";
/// The name of the directory with the files that a pod of the service account would have.
pub(super) const FILES_OF_SERVICE_ACCOUNT: &str = "serviceaccount";

/// The name under which the API server calls an aggregated API.
pub(super) const FRONT_PROXY: &str = "front-proxy-client";
/// The user of an opened snapshot.
pub(super) const READER: &str = "kvorum-read-only";
const ADMINISTRATOR: &str = "admin";
const ADMINISTRATORS: &str = "system:masters";

/// The names of the Service `kubernetes` in a cluster's DNS.
pub(super) const NAMES: [&str; 4] =
    ["kubernetes", "kubernetes.default", "kubernetes.default.svc", SERVER_NAME];
/// The other hosts in the API server's certificate.
const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", variables::API_SERVER_ADDRESS];

/// How long the token of a service account claims to be valid. That of a pod does so too.
const TOKEN_LIFETIME_SECS: i64 = 365 * 24 * 60 * 60;
/// The size of a signature with ES256.
const SIGNATURE_BYTES: usize = 64;

/// The files of a certificate and of its key.
pub(super) struct PairFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// See the module documentation. Only the owner can read the directory.
pub(super) struct Credentials {
    directory: PathBuf,
    /// It signs the certificates of the server and of users.
    pub(super) ca: PairFiles,
    /// Its key also signs the tokens of service accounts.
    pub(super) server: PairFiles,
    /// Whoever this CA has signed may speak for any user, so it is another one.
    pub(super) front_proxy_ca: PathBuf,
    pub(super) front_proxy: PairFiles,
    pub(super) tokens: PathBuf,
    authority: Authority,
}

/// Whom a kubeconfig is for.
struct User<'a> {
    file: &'a str,
    name: String,
    groups: String,
    namespace: &'a str,
}

impl Credentials {
    /// `flags` are the user's flags of the API server.
    pub(super) fn generate(directory: &Path, flags: &[String]) -> io::Result<Credentials> {
        // A client that has its address from the Endpoints knows no name of the server.
        let addresses = ["bind-address", "advertise-address"].map(|name| values_of(flags, name));
        let mut hosts = [&HOSTS[..], &NAMES].concat();
        hosts.extend(addresses.into_iter().flatten().filter(|text| text.parse::<IpAddr>().is_ok()));
        let ca = Authority::new("kubernetes")?;
        let front_proxy_ca = Authority::new("front-proxy-ca")?;
        let front_proxy =
            front_proxy_ca.issue(Subject::Client { name: FRONT_PROXY, group: None })?;
        Ok(Credentials {
            directory: directory.to_owned(),
            ca: write_pair(directory, "ca", &ca.own)?,
            server: write_pair(directory, "apiserver", &ca.issue(Subject::Server(&hosts))?)?,
            front_proxy_ca: write_pair(directory, "front-proxy-ca", &front_proxy_ca.own)?
                .certificate,
            front_proxy: write_pair(directory, FRONT_PROXY, &front_proxy)?,
            tokens: directory.join("tokens.csv"),
            authority: ca,
        })
    }

    /// Writes the file with all tokens, and the kubeconfigs of all users except the administrator, whose token it
    /// returns. The token of a service account works before the account exists, and does not expire.
    pub(super) fn write_kubeconfigs(
        &self,
        access: &Access,
        account: Option<&Name>,
    ) -> io::Result<String> {
        let mut others = vec![
            (User::new(OF_CONTROLLER_MANAGER, "system:kube-controller-manager", ""), new_token()?),
            (User::new(OF_SCHEDULER, "system:kube-scheduler", ""), new_token()?),
        ];
        if let Some(account @ Name { namespace, name }) = account {
            let user = User {
                file: OF_SERVICE_ACCOUNT,
                name: format!("system:serviceaccount:{namespace}:{name}"),
                groups: format!("system:serviceaccounts,system:serviceaccounts:{namespace}"),
                namespace,
            };
            let token = new_jwt(account, &user.name)?;
            self.write_files_of_pod(namespace, &token)?;
            others.push((user, token));
        }
        let own_token = new_token()?;
        let mut tokens = User::administrator().line_with(&own_token);
        for (user, token) in &others {
            tokens += &user.line_with(token);
            self.write_kubeconfig(access, user, &json!({ "token": token }))?;
        }
        fs::write(&self.tokens, tokens + &access.tokens_of_user)?;
        Ok(own_token)
    }

    fn write_files_of_pod(&self, namespace: &str, token: &str) -> io::Result<()> {
        let directory = self.directory.join(FILES_OF_SERVICE_ACCOUNT);
        fs::create_dir_all(&directory)?;
        fs::write(directory.join("ca.crt"), &self.authority.own.certificate)?;
        fs::write(directory.join("namespace"), namespace)?;
        fs::write(directory.join("token"), token)
    }

    /// Writes the administrator's kubeconfig. Its key takes time to generate, so call this while the API server starts.
    pub(super) fn write_admin_kubeconfig(&self, access: &Access, token: &str) -> io::Result<()> {
        // fabric8, the usual Java client, reads each key in PKCS #8 as RSA.
        let subject = Subject::Client { name: ADMINISTRATOR, group: Some(ADMINISTRATORS) };
        let pair = self.authority.issue_rsa(subject)?;
        // The token still works if --api-server-flags names another CA for clients.
        let login = json!({
            "client-certificate-data": BASE64_STANDARD.encode(pair.certificate),
            "client-key-data": BASE64_STANDARD.encode(pair.key),
            "token": token,
        });
        self.write_kubeconfig(access, &User::administrator(), &login)
    }

    /// Writes a kubeconfig of [`READER`] in the place of the administrator's.
    pub(super) fn write_reader_kubeconfig(&self, access: &Access) -> io::Result<()> {
        let pair = self.authority.issue_rsa(Subject::Client { name: READER, group: None })?;
        let login = json!({
            "client-certificate-data": BASE64_STANDARD.encode(pair.certificate),
            "client-key-data": BASE64_STANDARD.encode(pair.key),
        });
        self.write_kubeconfig(access, &User::new(OF_ADMINISTRATOR, READER, ""), &login)
    }

    /// The file refers to no other, so it also works in a Secret or a container.
    fn write_kubeconfig(&self, access: &Access, user: &User<'_>, login: &Value) -> io::Result<()> {
        let mut cluster = json!({
            "server": format!("https://{}", access.address),
            "certificate-authority-data": BASE64_STANDARD.encode(&self.authority.own.certificate),
        });
        if let (Some(name), Some(fields)) = (access.server_name, cluster.as_object_mut()) {
            fields.insert("tls-server-name".to_owned(), name.into());
        }
        let context =
            json!({ "cluster": "kvorum", "user": user.name, "namespace": user.namespace });
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "kvorum",
            "clusters": [{ "name": "kvorum", "cluster": cluster }],
            "users": [{ "name": user.name, "user": login }],
            "contexts": [{ "name": "kvorum", "context": context }],
        });
        fs::write(self.directory.join(user.file), format!("{config:#}\n"))
    }
}

impl<'a> User<'a> {
    fn new(file: &'a str, name: &str, groups: &str) -> User<'a> {
        User { file, name: name.to_owned(), groups: groups.to_owned(), namespace: "default" }
    }

    fn administrator() -> User<'a> {
        User::new(OF_ADMINISTRATOR, ADMINISTRATOR, ADMINISTRATORS)
    }

    /// Its line in the file of tokens: the token, the name, the UID, and the groups if it has some.
    fn line_with(&self, token: &str) -> String {
        let User { name, groups, .. } = self;
        if groups.is_empty() {
            format!("{token},{name},{name}\n")
        } else {
            format!("{token},{name},{name},\"{groups}\"\n")
        }
    }
}

fn new_token() -> io::Result<String> {
    Ok(format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?))
}

/// A token with the claims of a real one, from which some programs read their account or the time of its renewal. The API
/// server finds it in the file of tokens, so its signature is only a random secret.
fn new_jwt(account: &Name, user: &str) -> io::Result<String> {
    let now = OffsetDateTime::now_utc().unix_timestamp();
    let issuer = format!("https://{SERVER_NAME}");
    let claims = json!({
        "iss": issuer, "aud": [issuer], "sub": user,
        "iat": now, "nbf": now, "exp": now + TOKEN_LIFETIME_SECS,
        "kubernetes.io": {
            "namespace": account.namespace,
            "serviceaccount": { "name": account.name, "uid": user },
        },
    });
    let (header, claims) = (json!({ "alg": "ES256" }).to_string(), claims.to_string());
    let mut signature = [0; SIGNATURE_BYTES];
    getrandom::fill(&mut signature)?;
    let parts = [header.as_bytes(), claims.as_bytes(), &signature];
    Ok(parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join("."))
}

fn write_pair(directory: &Path, name: &str, pair: &PemPair) -> io::Result<PairFiles> {
    let certificate = directory.join(format!("{name}.crt"));
    let key = directory.join(format!("{name}.key"));
    fs::write(&certificate, &pair.certificate)?;
    fs::write(&key, &pair.key)?;
    Ok(PairFiles { certificate, key })
}
