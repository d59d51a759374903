"""Writes a container image, without a container engine.

    packaging/image.py STAGING VERSION ARCH IMAGE.tar

The image has the paths, ports, working directory and command of etcd's official image
(gcr.io/etcd-development/etcd), but does not run as root. The archive has the OCI layout, and the
manifest.json that older versions of Docker read.
"""

import datetime
import hashlib
import json
import sys
from pathlib import Path

from archive import compress, directory, epoch, file, link, pack

# The user `nonroot` of Google's distroless images.
USER = 65532
PROGRAMS = "usr/local/bin"
DATA = "var/lib/etcd"


def root(staging):
    """Returns the entries of the root file system."""
    yield from map(directory, ["etc", "usr", "usr/local", PROGRAMS, "var", "var/lib"])
    yield directory(DATA, 0o700, USER)
    yield directory("tmp", 0o1777)
    yield file("etc/passwd", b"root:x:0:0:root:/root:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/tmp:/sbin/nologin\n")
    yield file("etc/group", b"root:x:0:\nnonroot:x:65532:\n")
    yield file(f"{PROGRAMS}/kvorum", (staging / "kvorum").read_bytes(), 0o755)
    yield link(f"{PROGRAMS}/etcd", "kvorum")
    yield link(f"{PROGRAMS}/etcdctl", "kvorum")
    yield link(f"{PROGRAMS}/etcdutl", "kvorum")
    yield directory("licenses")
    for name in ["LICENSE", "THIRD-PARTY-LICENSES"]:
        yield file(f"licenses/{name}", (staging / name).read_bytes())


def config(layer, version, arch):
    """Returns the configuration of the image. `layer` is not compressed."""
    created = datetime.datetime.fromtimestamp(epoch(), datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {
        "created": created,
        "architecture": arch,
        "os": "linux",
        "config": {
            "User": f"{USER}:{USER}",
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
            "Cmd": ["/usr/local/bin/etcd"],
            "WorkingDir": f"/{DATA}/",
            "Labels": {
                "org.opencontainers.image.title": "kvorum",
                "org.opencontainers.image.version": version,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest(layer)}"]},
        "history": [{"created": created, "created_by": "packaging/image.py"}],
    }


def digest(content):
    return hashlib.sha256(content).hexdigest()


def encode(value):
    return json.dumps(value, separators=(",", ":")).encode()


def image(staging, version, arch):
    """Returns the archive of the image."""
    blobs = {}

    def blob(kind, content):
        name = digest(content)
        blobs[name] = content
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{name}", "size": len(content)}

    layer = pack(root(staging))
    layer_blob = blob("layer.v1.tar+gzip", compress(layer))
    config_blob = blob("config.v1+json", encode(config(layer, version, arch)))
    manifest = blob("manifest.v1+json", encode({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config_blob,
        "layers": [layer_blob],
    }))
    manifest["platform"] = {"architecture": arch, "os": "linux"}
    manifest["annotations"] = {
        "io.containerd.image.name": f"docker.io/library/kvorum:{version}",
        "org.opencontainers.image.ref.name": version,
    }
    path = lambda blob: "blobs/sha256/" + blob["digest"].removeprefix("sha256:")
    return pack([
        directory("blobs"),
        directory("blobs/sha256"),
        *(file(f"blobs/sha256/{name}", content) for name, content in sorted(blobs.items())),
        file("index.json", encode({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": [manifest],
        })),
        file("manifest.json", encode([{
            "Config": path(config_blob),
            "RepoTags": [f"kvorum:{version}"],
            "Layers": [path(layer_blob)],
        }])),
        file("oci-layout", encode({"imageLayoutVersion": "1.0.0"})),
    ])


if __name__ == "__main__":
    staging, version, arch, output = sys.argv[1:]
    Path(output).write_bytes(image(Path(staging), version, arch))
