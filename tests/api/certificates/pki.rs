//! Creates certificates with the openssl command.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

/// openssl keeps a list of what it signed. The list is used only for revocation lists. These get an
/// extension, because without any their version would be 1.
const CONFIG: &str = "[ca]\ndefault_ca = d\n[d]\ndatabase = index.txt\nserial = serial\n\
                      new_certs_dir = issued\nunique_subject = no\npolicy = any\nemail_in_dn = yes\n[any]\n\
                      [crl]\n1.2.3 = DER:0500\n";

/// Lets clients offer keys and signatures that are weak by today's standards.
const WEAK: &str = "openssl_conf = o\n[o]\nssl_conf = s\n[s]\nsystem_default = d\n[d]\n\
                    CipherString = DEFAULT@SECLEVEL=0\n";

/// What is in a certificate.
#[derive(Clone, Copy)]
pub(crate) struct Content<'a> {
    /// A curve, `rsa:BITS` or the name of another algorithm.
    pub(crate) key: &'a str,
    pub(crate) subject: &'a str,
    /// Lines as in openssl's configuration. Without extensions, the version is 1.
    pub(crate) extensions: &'a str,
    /// The first and the last year.
    pub(crate) years: (u16, u16),
    /// More arguments, for example the hash function.
    pub(crate) options: &'a [&'a str],
}

/// A certificate of version 1 that is valid now.
pub(crate) const PLAIN: Content<'_> =
    Content { key: "P-256", subject: "", extensions: "", years: (2020, 2090), options: &[] };

/// A directory with certificates: `NAME.crt` and `NAME.key`.
pub(crate) struct Pki {
    directory: TempDir,
}

impl Pki {
    pub(crate) fn new() -> Pki {
        let pki = Pki { directory: TempDir::new().unwrap() };
        std::fs::create_dir(pki.path("issued")).unwrap();
        pki.write("ca.cnf", CONFIG);
        pki.write("weak.cnf", WEAK);
        pki.write("index.txt", "");
        pki
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), content).unwrap();
    }

    /// Writes the certificates `parts` to `NAME.crt`.
    pub(crate) fn join(&self, name: &str, parts: &[&str]) {
        let all: String = parts.iter().map(|part| self.read(&format!("{part}.crt"))).collect();
        self.write(&format!("{name}.crt"), all);
    }

    pub(crate) fn openssl(&self, arguments: &[&str]) {
        let mut command = Command::new("openssl");
        let output = command.args(arguments).current_dir(self.directory()).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "openssl {arguments:?}: {error}");
    }

    /// Creates a key and a certificate for it, signed by `issuer`, or by itself if the names are
    /// equal. The subject is the name, unless another one is given.
    pub(crate) fn issue(&self, name: &str, issuer: &str, content: Content<'_>) {
        let file = |kind: &str| format!("{name}.{kind}");
        let (key, request, certificate, extensions) =
            (file("key"), file("csr"), file("crt"), file("ext"));
        let option = match content.key.split_once(':') {
            Some((_, bits)) => format!("rsa_keygen_bits:{bits}"),
            None => format!("ec_paramgen_curve:{}", content.key),
        };
        let new = ["genpkey", "-out", &key, "-algorithm"];
        match content.key {
            "ed25519" | "ed448" => self.openssl(&[&new[..], &[content.key]].concat()),
            rsa if rsa.starts_with("rsa:") => {
                self.openssl(&[&new[..], &["RSA", "-pkeyopt", &option]].concat());
            }
            _ => self.openssl(&[&new[..], &["EC", "-pkeyopt", &option]].concat()),
        }
        let subject = match content.subject {
            "" => format!("/CN={name}"),
            subject => subject.to_owned(),
        };
        self.openssl(&[
            "req",
            "-new",
            "-utf8",
            "-config",
            "/dev/null",
            "-key",
            &key,
            "-out",
            &request,
            "-subj",
            &subject,
        ]);
        let (first, last) = content.years;
        let dates = [format!("{first}0101000000Z"), format!("{last}0101000000Z")];
        let signer = (format!("{issuer}.crt"), format!("{issuer}.key"));
        let mut arguments = vec![
            "ca",
            "-batch",
            "-notext",
            "-preserveDN",
            "-rand_serial",
            "-config",
            "ca.cnf",
            "-in",
            &request,
            "-out",
            &certificate,
            "-startdate",
            &dates[0],
            "-enddate",
            &dates[1],
            "-keyfile",
            &signer.1,
        ];
        if name == issuer {
            arguments.push("-selfsign");
        } else {
            arguments.extend(["-cert", &signer.0]);
        }
        if !content.extensions.is_empty() {
            self.write(&extensions, content.extensions);
            arguments.extend(["-extfile", &extensions]);
        }
        if !content.options.contains(&"-md") {
            arguments.extend(["-md", "default"]);
        }
        arguments.extend(content.options);
        self.openssl(&arguments);
    }

    /// Creates `NAME.crl` (DER) and `NAME.pem`: a list by `issuer` that revokes these certificates,
    /// whoever issued them.
    pub(crate) fn revoke(&self, name: &str, issuer: &str, revoked: &[&str], options: &[&str]) {
        self.write("index.txt", "");
        let (certificate, key) = (format!("{issuer}.crt"), format!("{issuer}.key"));
        let ca = ["ca", "-config", "ca.cnf", "-md", "default"];
        let ca = [&ca[..], &["-cert", &certificate, "-keyfile", &key]].concat();
        for revoked in revoked {
            self.openssl(&[&ca[..], &["-revoke", &format!("{revoked}.crt")]].concat());
        }
        let (pem, der) = (format!("{name}.pem"), format!("{name}.crl"));
        self.openssl(&[&ca[..], &["-gencrl", "-out", &pem], options].concat());
        self.openssl(&["crl", "-in", &pem, "-outform", "DER", "-out", &der]);
    }
}
