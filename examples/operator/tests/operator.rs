//! Each test runs the operator on a control plane that has only the CRD.

use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams};
use kube::config::{Config, Kubeconfig};
use kube::runtime::watcher::{Event, watcher};
use kube::{Client, CustomResourceExt};
use kvorum_kubernetes::{ControlPlane, Pool};
use shop::{Widget, WidgetSpec};
use tokio::time::{sleep, timeout};

static PLANES: Pool = Pool::new(&["--members=3"]).apply(|manifests| manifests.add(Widget::crd()));

#[tokio::test]
async fn a_widget_gets_a_config_map() {
    let plane = PLANES.take();
    let client = start_operator(&plane).await;
    create_widget(&client, "lamp").await;
    let maps = config_maps(&client).await;
    assert_eq!(maps[0].data.as_ref().unwrap()["colour"], "red");
}

#[tokio::test]
async fn a_lost_leader_does_not_stop_the_operator() {
    let plane = PLANES.take();
    let client = start_operator(&plane).await;
    create_widget(&client, "lamp").await;
    plane.fault("kill leader");
    create_widget(&client, "desk").await;
    assert_eq!(config_maps(&client).await.len(), 2);
}

#[tokio::test]
async fn a_lost_response_creates_no_duplicate() {
    let plane = PLANES.take();
    let client = start_operator(&plane).await;
    plane.fault("lose-response --prefix /registry/configmaps/default/");
    create_widget(&client, "lamp").await;
    assert_eq!(config_maps(&client).await.len(), 1, "a widget must have one ConfigMap");
}

/// After a compaction, a watcher that is behind must list all objects again, and never gets the events that it has missed.
#[tokio::test]
async fn a_relist_hides_a_deletion() {
    let plane = PLANES.take();
    let client = start_operator(&plane).await;
    create_widget(&client, "lamp").await;
    let widgets = Api::<Widget>::default_namespaced(client);
    let mut events = watcher(widgets.clone(), Default::default()).boxed();
    while !matches!(events.next().await, Some(Ok(Event::InitDone))) {}

    plane.fault("hold-watch --prefix /registry/shop.example/widgets/");
    widgets.delete("lamp", &Default::default()).await.unwrap();
    plane.fault("advance-revision"); // A compaction keeps the events of the last revision.
    plane.fault("compact");
    plane.fault("heal");

    let mut events = events.filter_map(async |event| event.ok()).boxed();
    assert!(matches!(events.next().await, Some(Event::Init)), "a new list, and no Delete");
}

/// The operator stops with the runtime of the test.
async fn start_operator(plane: &ControlPlane<'_>) -> Client {
    let kubeconfig = Kubeconfig::read_from(plane.kubeconfig()).unwrap();
    let config = Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await.unwrap();
    let client = Client::try_from(config).unwrap();
    tokio::spawn(shop::run(client.clone()));
    client
}

/// Applies a widget until it has a status. A fault can fail the requests of the test too.
async fn create_widget(client: &Client, name: &str) {
    let widgets = Api::<Widget>::default_namespaced(client.clone());
    let widget = Patch::Apply(Widget::new(name, WidgetSpec { colour: "red".to_owned() }));
    let reconciled = async {
        loop {
            match widgets.patch(name, &PatchParams::apply("test"), &widget).await {
                Ok(widget) if widget.status.is_some() => break,
                Ok(_) => {}
                Err(error) => eprintln!("{error}"),
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(120), reconciled).await.expect("the widget gets no status");
}

async fn config_maps(client: &Client) -> Vec<ConfigMap> {
    let maps = Api::default_namespaced(client.clone());
    maps.list(&Default::default()).await.unwrap().items
}
