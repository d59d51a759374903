//! A test control plane with a real kube-apiserver: `kvorum kubernetes`, beside the steps of envtest with etcd.

use std::time::Instant;

use serde_json::{Value, json};

use crate::error::Failure;
use crate::load::histogram::Histogram;
use crate::load::meter::{Meter, Outcome};
use crate::report::KVORUM;
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::control_plane::ControlPlane;

pub const READY: &str = "from the command to a ready API server";
pub const FIRST_OBJECT: &str = "from the command to the first custom object";
pub const WRITE_AND_LIST: &str = "create a ConfigMap, then list the Secrets";
const WRITE_AND_GET: &str = "create a ConfigMap, then get a Secret";

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// Starts one control plane without a CRD, and one with it.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let began = Instant::now();
    let plane = start(plan, side, None).await?;
    figures.time(READY, began.elapsed());
    plane.stop().await?;

    let began = Instant::now();
    let plane = start(plan, side, Some(&crd())).await?;
    let widget = json!({ "apiVersion": "shop.example/v1", "kind": "Widget", "metadata": { "name": "lamp" } });
    plane.client.create("/apis/shop.example/v1/namespaces/default/widgets", &widget).await?;
    figures.time(FIRST_OBJECT, began.elapsed());

    plane.client.create(SECRETS, &json!({ "metadata": { "name": "password" } })).await?;
    figures.run(WRITE_AND_LIST, write_and_read(plan, &plane, SECRETS).await?)?;
    figures
        .run(WRITE_AND_GET, write_and_read(plan, &plane, &format!("{SECRETS}/password")).await?)?;
    figures.memory("memory of the store", &[plane.store_pid()])?;
    plane.stop().await
}

async fn start(plan: &Plan, side: usize, crd: Option<&Value>) -> Result<ControlPlane, Failure> {
    if side == KVORUM {
        ControlPlane::of_kvorum(plan.program(side), &plan.directory, crd).await
    } else {
        ControlPlane::as_envtest(plan.program(side), &plan.directory, crd).await
    }
}

/// Each read must wait until the API server's cache knows that the write was not for its resource.
async fn write_and_read(plan: &Plan, plane: &ControlPlane, path: &str) -> Result<Outcome, Failure> {
    let config_map = json!({ "metadata": { "generateName": "settings-" } });
    let mut latencies = Histogram::default();
    let meter = Meter::start(&[plane.store_pid()]);
    while meter.start.elapsed() < plan.duration {
        let began = Instant::now();
        plane.client.create("/api/v1/namespaces/default/configmaps", &config_map).await?;
        plane.client.get(path).await?;
        latencies.record(began.elapsed());
    }
    Ok(meter.finish(latencies))
}

fn crd() -> Value {
    let schema = json!({ "openAPIV3Schema": { "type": "object" } });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": { "name": "widgets.shop.example" },
        "spec": {
            "group": "shop.example",
            "scope": "Namespaced",
            "names": { "plural": "widgets", "kind": "Widget" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    })
}
