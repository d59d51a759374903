//! Gives an address to each Service of the type `LoadBalancer`.

use std::cell::Cell;
use std::convert::Infallible;

use serde_json::{Value, json};

use super::addresses;
use super::objects::{is_deleted, set_status};
use crate::program::json::{field, items, text};
use crate::program::kubernetes::client::Client;

pub(super) async fn balance(client: &Client) -> Infallible {
    let count = Cell::new(0);
    let handle = async |service: Value, _| {
        if !wants_address(&service) {
            return Ok(());
        }
        let address = addresses::of_balancer(count.replace(count.get() + 1));
        let status = json!({ "loadBalancer": { "ingress": [{ "ip": address }] } });
        set_status(client, &service, "services", status).await
    };
    client.follow("/api/v1/services", handle).await
}

fn wants_address(service: &Value) -> bool {
    // A Service with a class belongs to the controller of that class.
    text(service, "/spec/type") == "LoadBalancer"
        && field(service, "/spec/loadBalancerClass").is_null()
        && items(service, "/status/loadBalancer/ingress").next().is_none()
        && !is_deleted(service)
}
