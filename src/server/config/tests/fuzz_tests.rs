//! Damaged configuration files, flags and variables: `tests/fuzz/main.rs` explains how. It cannot call
//! the parser without access to the machine.

use kvorum_member::random::Rng;
use test_support::{damage, fuzz};

use super::{Outcome, run_file, run_with};

/// Uses all parts of YAML that the reader knows.
const FILE: &str = r#"%YAML 1.1
---
name: &name 'n1' # a comment
data-dir: "d\u0061ta\x20\n"
quota-backend-bytes: 8.5e+09
max-txn-ops: 0x100
heartbeat-interval: 0100
grpc-keepalive-min-time: 5s
strict-reconfig-check: !!bool yes
auto-compaction-retention: 1e+06
initial-cluster-token: >-
  folded
  text
discovery-srv: |
  kept
listen-client-urls: [http://127.0.0.1:1, "http://[::1]:2"]
listen-peer-urls:
  - http://127.0.0.1:2380
  - unix:///tmp/%41
initial-cluster: n1=http://127.0.0.1:2380,n1=http://127.0.0.1:3
initial-advertise-peer-urls: http://127.0.0.1:2380,http://127.0.0.1:3
client-transport-security: &security
  auto-tls: true
  cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]
peer-transport-security: {<<: *security, auto-tls: off}
cors: *name
? host-whitelist
: null
...
--- second
"#;

const SETTINGS: [(&str, &str); 14] = [
    ("name", "n1"),
    ("listen-client-urls", "http://127.0.0.1:2379,https://[::1%25lo]:1,unix://a:0"),
    ("initial-cluster", "n1=http://127.0.0.1:2380,n2=http://127.0.0.1:3"),
    ("quota-backend-bytes", "-0x1_000"),
    ("auto-compaction-retention", "1h2m3.5s"),
    ("auth-token", "jwt,sign-method=RS256,ttl=10m"),
    ("auth-token-ttl", "300"),
    ("bcrypt-cost", "10"),
    ("feature-gates", "StopGRPCServiceOnDefrag=true,InitialCorruptCheck=false"),
    ("cipher-suites", "TLS_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"),
    ("log-outputs", "stderr,/tmp/log"),
    ("log-rotation-config-json", r#"{"maxsize": 100, "compress": false}"#),
    ("heartbeat-interval", "0b1100100"),
    ("cors", "https://a.example:8,*"),
];

#[test]
fn damaged_files_are_read_or_refused() {
    assert!(matches!(
        run_file(FILE.into()),
        Outcome::Run { .. } | Outcome::Fail { exit_code: 1, .. }
    ));
    fuzz::run("-p kvorum-server", "damaged_files_are_read_or_refused", 300, |seed| {
        let rng = &mut Rng::new(seed);
        let mut file = FILE.as_bytes().to_vec();
        damage::bytes(&mut file, rng.next());
        // As another editor would save it.
        if rng.chance(10) {
            file = file.iter().flat_map(|byte| [*byte, 0]).collect();
        }
        run_file(file);
    });
}

#[test]
fn damaged_flags_and_variables_are_read_or_refused() {
    fuzz::run("-p kvorum-server", "damaged_flags_and_variables_are_read_or_refused", 300, |seed| {
        let rng = &mut Rng::new(seed);
        let (name, value) = rng.pick(&SETTINGS);
        let mut damaged = |text: String| {
            let mut bytes = text.into_bytes();
            damage::bytes(&mut bytes, rng.next());
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let (flag, value) = (damaged(format!("--{name}={value}")), damaged(value.to_owned()));
        run_with(&[&flag], &[], None);
        let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        run_with(&[], &[(&variable, &value)], None);
    });
}
