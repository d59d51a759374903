//! The features that a node declares in its status. Since Kubernetes 1.36, a pod that needs one is scheduled, or can be
//! resized, only on a node that declares it.

use serde_json::Value;

use crate::program::json::text;
use crate::program::kubernetes::client::Client;
use crate::program::terminal::warn;

/// The beginning of the metric of a feature gate, up to its name.
const GATE_SERIES: &str = "kubernetes_feature_enabled{name=\"";
/// The first minor version in which a feature gate lets nodes declare features.
const FIRST_MINOR: u32 = 35;
/// Only this first version has the feature. A kubelet with the default CPU manager always declares it.
const OF_FIRST_MINOR: &str = "GuaranteedQoSPodCPUResize";
/// A kubelet declares each of these if the feature gate with the same name is enabled. The package
/// `k8s.io/component-helpers/nodedeclaredfeatures` defines them. Compare the list with it for each new release.
const GATED: [&str; 9] = [
    "DRANodeAllocatableResources",
    "DRAOptionalNodeOperations",
    "ExtendWebSocketsToKubelet",
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "InPlacePodVerticalScalingMemoryBackedVolumes",
    "RestartAllContainersOnContainerExits",
    "UserNamespacesHostNetworkSupport",
    "VolumeBindMountOptions",
];

/// The features of a kubelet that has the version and the feature gates of the API server. `version` is the response
/// of `/version`.
pub(super) async fn declared(client: &Client, version: &Value) -> Vec<&'static str> {
    let minor = minor(version);
    if minor < FIRST_MINOR {
        return Vec::new();
    }
    let cause = match client.get_text("/metrics").await {
        Ok(metrics) if metrics.contains(GATE_SERIES) => return enabled(minor, &metrics),
        Ok(_) => "kubernetes_feature_enabled is missing".to_owned(),
        Err(error) => error.to_string(),
    };
    warn(&format!(
        "the nodes declare no features, because the API server's metrics do not show its feature gates ({cause}); \
         check --api-server-flags"
    ));
    Vec::new()
}

/// The minor version in the response of `/version`, or 0 if it has none.
pub(super) fn minor(version: &Value) -> u32 {
    // Distributions write versions such as "36+".
    text(version, "/minor").trim_end_matches('+').parse().unwrap_or_default()
}

/// The API server shows its feature gates only in its metrics.
fn enabled(minor: u32, metrics: &str) -> Vec<&'static str> {
    let mut features = Vec::new();
    for line in metrics.lines() {
        if let Some(rest) = line.strip_prefix(GATE_SERIES)
            && let Some((gate, _)) = rest.split_once('"')
            && line.ends_with(" 1")
        {
            features.extend(GATED.into_iter().find(|feature| *feature == gate));
        }
    }
    if minor == FIRST_MINOR {
        features.push(OF_FIRST_MINOR);
    }
    // The API server refuses a list that is not sorted or has duplicates.
    features.sort_unstable();
    features.dedup();
    features
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_node_declares_the_features_whose_gates_are_enabled() {
        let metrics = r#"
kubernetes_feature_enabled{name="ContextualLogging",stage="BETA"} 1
kubernetes_feature_enabled{name="RestartAllContainersOnContainerExits",stage=""} 1
kubernetes_feature_enabled{name="VolumeBindMountOptions",stage="ALPHA"} 0"#;
        let restart = "RestartAllContainersOnContainerExits";
        assert_eq!(super::enabled(37, metrics), [restart]);
        assert_eq!(super::enabled(35, metrics), ["GuaranteedQoSPodCPUResize", restart]);
    }
}
