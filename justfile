# `just check` does not change source files. `just fix` does.

set positional-arguments

# With the same settings everywhere, go finds most packages in its cache.
go_settings := 'CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -buildvcs=false -trimpath"'
# With the directory and the settings of the workspace, the packages outside it share its dependencies.
cargo_outside := "CARGO_TARGET_DIR=$PWD/target CARGO_PROFILE_DEV_OPT_LEVEL=0 cargo"
# Outside the checkout, cargo does not read .cargo/config.toml, and builds as in a user's project. tests/manual.py reuses this build.
cargo_as_user := "cd / && CARGO_TARGET_DIR=" + quote(justfile_directory() / "target/operator") + " cargo"
rust_client := "--manifest-path " + quote(justfile_directory() / "clients/rust/Cargo.toml")
operator := "--manifest-path " + quote(justfile_directory() / "examples/operator/Cargo.toml")
target_dir := '--target-dir "${CARGO_TARGET_DIR:-target}"'
kvorum := '"${CARGO_TARGET_DIR:-target}/debug/kvorum"'

# Tests that fail on purpose must not replace the saved failures of your own projects.
export KVORUM_FAILURES := justfile_directory() / "target/failures"

# Run the lints for Rust and the README's tests. Do this before each submission.
check: fmt lint features doc deny test

# Check the formatting (rustfmt.toml).
fmt:
    cargo fmt --all --check
    cargo fmt --check {{rust_client}}
    cargo fmt --check {{operator}}

# Run the lints of Cargo.toml and clippy.toml. Every warning is an error.
lint:
    cargo clippy --workspace --all-targets -- -D warnings

# Run the lints for clients/rust and examples/operator, which are outside the workspace.
lint-operator:
    cargo clippy --locked {{rust_client}} {{target_dir}} --all-targets -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc --locked {{rust_client}} {{target_dir}} --no-deps
    cargo clippy --locked {{operator}} {{target_dir}} --all-targets -- -D warnings

# Compile the library without its features and with each one alone, and the benchmarks as `cargo bench` does.
features:
    cargo check --package kvorum-bench --example kvorum-bench
    @# These three share their build of kvorum-member.
    for feature in "" testing gateway; do cargo clippy --package kvorum --lib --no-default-features --features "$feature" -- -D warnings || exit 1; done
    for feature in discovery distributed-tracing tls; do cargo check --package kvorum --lib --no-default-features --features $feature || exit 1; done

# Type-check the program and the unit tests for Apple silicon. Every warning is an error. Needs micromamba.
check-macos:
    tests/check-macos.sh

# Compile the code and its tests with the `rust-version` of their Cargo.toml, which rustup installs.
oldest-rust:
    for directory in . clients/rust examples/operator; do rustup run --install "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' $directory/Cargo.toml)" cargo check --manifest-path $directory/Cargo.toml {{target_dir}} --locked --workspace --all-targets --keep-going || exit 1; done

# Build the documentation and check its links.
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps

# Check the licences, advisories and sources of dependencies (deny.toml).
deny *checks:
    cargo deny check {{checks}}

# Run the linters and type checkers for Python, C, JavaScript and Go.
lint-others:
    {{go_settings}} tests/lint.sh

# Run the README's tests, which need only Rust and a C compiler. A filter is a part of the names of tests.
test *filters:
    tests/run.sh test "$@"

# Run the sweeps over many seeds, and the tests with much data. They need only Rust and a C compiler too.
test-long *filters:
    tests/run.sh test-long "$@"

# Compare kvorum with etcd, and use it with etcd's tools. Needs Go.
test-etcd *filters: judges
    tests/run.sh test-etcd "$@"

# Use kvorum with other programs. Needs Go, curl, openssl, logrotate, fish, zsh, and etcd 3.4 in /usr/bin.
test-tools *filters: judges
    tests/run.sh test-tools "$@"

# Test full disks, power cuts, DNS and containers. Needs root, loop devices, mkfs.ext4, ip, Go, curl and openssl.
test-root *filters: _root judges
    tests/run.sh test-root "$@"

_root:
    @[ "$(id -u)" = 0 ] || { echo "error: these tests mount disks: run them as root" >&2; exit 1; }

# Run the examples, one at a time because they compile. Needs Go, Python, Node.js and protoc.
test-examples *filters: build-third-party
    {{cargo_outside}} test --locked --manifest-path tests/third-party/Cargo.toml --lib
    RUST_TEST_THREADS=1 tests/run.sh test-examples "$@"

# Run the example services with `kvorum failover`. Needs Go, Python, Node.js and protoc.
test-services *filters: judges build-third-party
    RUST_TEST_THREADS=1 tests/run.sh test-services "$@"

# Run the examples with Kubernetes. Needs Go, Python, curl, openssl, pgrep, and a kube-apiserver in TEST_ASSET_KUBE_APISERVER, beside Kubernetes' other programs.
test-envtest *filters: build-envtest
    RUST_TEST_THREADS=2 tests/run.sh test-envtest "$@"

# Run `etcdctl check perf`. Takes two minutes, and needs an idle machine.
check-perf: judges build-tests
    @# The unwritten files of the build would delay the syncs of the server.
    sync
    tests/run.sh check-perf

# Build the tests and their kvorum.
build-tests:
    cargo test --workspace --no-run

# Build the packages with the crate etcd-client, which needs protoc.
build-third-party:
    for package in third-party chaos; do {{cargo_outside}} test --locked --no-run --manifest-path tests/$package/Cargo.toml || exit 1; done

# Build the last release from the git history. Needs protoc.
build-releases:
    tests/upgrade.sh --no-run

# Build the tests in examples/envtest.
build-envtest:
    {{go_settings}} go test -C examples/envtest -vet=off -c -o "$PWD/target/envtest/" ./...

# Build the tests of clients/rust and examples/operator.
build-operator:
    {{cargo_as_user}} test --locked {{rust_client}} --no-run
    {{cargo_as_user}} test --locked {{operator}} --no-run

# Build all that is in Go: etcd, Kubernetes' storage tests, and the dependencies of the examples.
build-go: judges build-envtest
    tests/kubernetes/build.sh target/kubernetes storage
    for example in go bugs/go; do {{go_settings}} go list -C examples/$example -test -export ./... >/dev/null || exit 1; done

# Fix formatting and lints, and update generated files.
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    KVORUM_REGENERATE=1 cargo test --test project proto
    cargo update --workspace --manifest-path tests/third-party/Cargo.toml
    cargo update --workspace --manifest-path tests/chaos/Cargo.toml
    cargo fmt --manifest-path tests/chaos/Cargo.toml
    cargo fmt {{rust_client}}
    cargo fmt {{operator}}

# Install kvorum in a new clone, and run a guide with it. Needs root, Go, Python and openssl.
readme:
    tests/readme.sh

# Run the commands of the guides. --update writes their outputs and pictures. Needs root, Go, Python, Node.js, curl, openssl, patch, helm and Kubernetes.
manual *arguments: build-tests build-operator
    {{go_settings}} tests/manual.py {{kvorum}} "$@"

# Build the packages for Python, Node.js and Go, and test them in empty projects.
clients: build-tests
    {{go_settings}} tests/clients.sh {{kvorum}}
    {{go_settings}} tests/set-repository.sh {{kvorum}}

# Test the crate in clients/rust. Needs pgrep, kube-apiserver and kubectl. `just manual docs/kube-rs.md` tests examples/operator.
rust-client: build-tests
    export KVORUM="$(realpath {{kvorum}})" && {{cargo_as_user}} test --locked {{rust_client}}

# Run the example in Java. Needs a JDK 17 and Maven.
java: build-tests
    tests/java.sh {{kvorum}}

# Install the packages from a clone with the manual's commands, and run its tests. Builds kvorum four times.
install-test:
    tests/clients.sh --git

# Write the repository's address into the Go module, the manifests and the manual.
set-repository url:
    python3 packaging/set_repository.py {{quote(url)}}

# Build the files of a release for this machine or a Rust target, in target/release-artifacts. packaging/release.sh lists what it needs.
release *target:
    packaging/release.sh {{target}}

# Test the files of `just release`, the packaged crate, and the README's installation. Needs root.
release-test: readme
    packaging/test.sh
    tests/clients.sh "${CARGO_TARGET_DIR:-target}/release-artifacts"
    tests/run.sh release-test

# Build the release again in another directory, and compare the checksums.
release-reproducible: release
    packaging/test-reproducible.sh

# Build etcd, which needs Go, and run `cargo bench`. bench/README.md lists the groups.
bench *arguments:
    tests/judge/build.sh
    cargo bench -- "$@"

# Build etcd, etcdctl, etcdutl (also older minors) and a program with etcd's client, to compare with.
judges:
    tests/judge/build.sh target/judge v3.5 v3.6

# Test the newest Kubernetes on one and three members, and run test-envtest with it. Needs root. The first run builds Kubernetes, which takes ten minutes.
kubernetes:
    cargo build --release
    tests/kubernetes/smoke.sh target/release/kvorum
    TEST_ASSET_KUBE_APISERVER=$PWD/target/kubernetes/bin/kube-apiserver just test-envtest

# Let kubeadm create, extend, upgrade and shrink a cluster of kvorum. Needs root.
kubeadm:
    cargo build --release
    tests/kubernetes/kubeadm.sh target/release/kvorum

# Run Patroni with two PostgreSQL servers on kvorum, and isolate its primary. Needs root.
patroni:
    cargo build --release
    tests/compat/replace/patroni.sh target/release/kvorum

# Let CoreDNS answer from the records of kvorum. Needs root.
coredns:
    cargo build --release
    tests/compat/replace/coredns.sh target/release/kvorum

# Upgrade three members under load from the last release, which is built from the git history.
upgrade *commits:
    tests/upgrade.sh {{commits}}

# Run the storage tests of Kubernetes. `just kubernetes-storage -test.run=TestList` runs some.
kubernetes-storage *flags: build-tests
    tests/kubernetes/storage.sh {{kvorum}} {{flags}}

# Inject faults into a kvorum cluster and check its consistency, or compare it with etcd. tests/chaos/README.md lists the flags.
chaos *flags:
    cargo build --release
    cargo run --manifest-path tests/chaos/Cargo.toml --target-dir target/chaos --example kvorum-chaos -- --server target/release/kvorum {{flags}}

# Test that the chaos checks detect errors, and report none in short runs of etcd and kvorum. Needs Go and protoc.
chaos-test: judges build-tests
    {{cargo_outside}} test --locked --manifest-path tests/chaos/Cargo.toml
    {{cargo_outside}} run --locked --manifest-path tests/chaos/Cargo.toml --example kvorum-chaos -- --server {{kvorum}} --duration 20
