#!/usr/bin/env bash
# Runs the linters and type checkers for Python, C, JavaScript and Go, and the unit tests in Go. It installs ruff,
# mypy, biome and tsc in target/. Needs Python with venv, npm, Go and cppcheck.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

echo "Python: ruff and mypy"
python3 -m venv target/lint
target/lint/bin/pip install --quiet --disable-pip-version-check ruff==0.17.8 mypy==2.5.0 pytest==9.2.0
packages=(clients/python packaging/clients.py packaging/set_repository.py tests/manual.py)
target/lint/bin/ruff check --no-cache examples/bugs tests/compat/etcd3gw tests/mutants "${packages[@]}"
(cd examples/python && ../../target/lint/bin/ruff check --no-cache)
target/lint/bin/ruff format --no-cache --check --config clients/python/pyproject.toml "${packages[@]}"
target/lint/bin/mypy --cache-dir target/lint/strict --strict "${packages[@]}"
target/lint/bin/mypy --cache-dir target/lint/cache --disallow-untyped-defs --ignore-missing-imports examples/bugs examples/python/failover tests/mutants

echo "C: cppcheck"
cc -Wall -Wextra -Werror -fsyntax-only tests/durability/crash/interrupted.c
cppcheck --quiet --enable=warning,portability --error-exitcode=1 tests/durability/crash/interrupted.c

echo "JavaScript: biome and tsc"
npm install --prefix target/lint-node --ignore-scripts --no-audit --no-fund --loglevel error \
    @biomejs/biome@2.6.11 typescript@7.1.2 @types/node@20.19.43
(cd clients/node && ../../target/lint-node/node_modules/.bin/biome ci --error-on-warnings --colors=off . \
    ../../examples/node/*.js ../../examples/node/failover/*.js ../../examples/bugs/libraries/*.js)
target/lint-node/node_modules/.bin/tsc --project clients/node --typeRoots target/lint-node/node_modules/@types

echo "Go: gofmt and go vet"
"$(go env -C clients/go GOROOT)/bin/gofmt" -d clients/go examples/bugs/go examples/envtest examples/go | diff /dev/null -
go vet -C examples/bugs/go .
go vet -C examples/go ./...
go vet -C examples/envtest ./... kvorum/...

# They need the modules of this example, which go vet has just compiled, and no API server.
echo "Go: the unit tests of controlplane"
go test -C examples/envtest -vet=off kvorum/controlplane
