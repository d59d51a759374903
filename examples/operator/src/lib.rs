//! An operator that creates one ConfigMap for each widget.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::controller::{Action, Controller};
use kube::{Client, CustomResource, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Clone, CustomResource, Debug, Deserialize, JsonSchema, Serialize)]
#[kube(group = "shop.example", version = "v1", kind = "Widget", namespaced)]
#[kube(status = "WidgetStatus")]
pub struct WidgetSpec {
    pub colour: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub struct WidgetStatus {
    pub child: String,
}

pub async fn run(client: Client) {
    let retry = |_, _: &_, _| Action::requeue(Duration::from_secs(1));
    Controller::new(Api::all(client.clone()), Default::default())
        .run(reconcile, retry, Arc::new(client))
        .filter_map(async |result| result.err())
        .for_each(async |error| eprintln!("{error:?}"))
        .await;
}

async fn reconcile(widget: Arc<Widget>, client: Arc<Client>) -> kube::Result<Action> {
    if widget.status.is_some() {
        return Ok(Action::await_change());
    }
    let (name, namespace) = (widget.name_any(), widget.namespace().unwrap_or_default());
    let maps = Api::<ConfigMap>::namespaced(Client::clone(&client), &namespace);
    let widgets = Api::<Widget>::namespaced(Client::clone(&client), &namespace);

    let data = [("colour".to_owned(), widget.spec.colour.clone())];
    let mut child = ConfigMap { data: Some(data.into()), ..Default::default() };
    child.metadata.name = Some(format!("{name}-settings"));
    let apply = PatchParams::apply("shop");
    let child = maps.patch(&child.name_any(), &apply, &Patch::Apply(&child)).await?;

    let status = Patch::Merge(json!({"status": {"child": child.name_any()}}));
    widgets.patch_status(&name, &PatchParams::default(), &status).await?;
    Ok(Action::await_change())
}
