package controlplane

// This file keeps the code under test away from the developer's real cluster.

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

// Nobody can read or create this file, and errors show its name.
const noKubeconfig = "/dev/null/kvorum-hides-your-cluster/use-the-kubeconfig-of-the-test"

// The beginnings of the variables that select a cluster without KUBECONFIG.
var ofOtherClusters = []string{
	"KUBERNETES_SERVICE_HOST",
	"KUBERNETES_SERVICE_PORT",
	"KUBERNETES_PORT",
	"KUBERNETES_MASTER",
	"KUBERNETES_AUTH_",
	"KUBERNETES_CERTS_",
	"HELM_KUBE",
	"K8S_AUTH_",
	"KUBE_HOST",
	"KUBE_CTX",
	"KUBE_CONFIG",
	"KUBE_CLIENT_",
	"KUBE_CLUSTER_CA_",
	"KUBE_INSECURE",
	"KUBE_IN_CLUSTER_CONFIG",
	"KUBE_LOAD_CONFIG_FILE",
	"KUBE_PASSWORD",
	"KUBE_PROXY_URL",
	"KUBE_TLS_SERVER_NAME",
	"KUBE_TOKEN",
	"KUBE_USER",
}

// hideRealCluster lets ctrl.GetConfig and its like fail for the rest of the process.
func hideRealCluster(environment *envtest.Environment) {
	usesExisting := strings.EqualFold(os.Getenv("USE_EXISTING_CLUSTER"), "true")
	if environment.UseExistingCluster != nil {
		usesExisting = *environment.UseExistingCluster
	}
	isInsidePlane := filepath.Dir(os.Getenv("KUBECONFIG")) == os.Getenv("KVORUM_KUBERNETES_DIRECTORY")
	if usesExisting || isInsidePlane {
		return
	}
	for _, variable := range os.Environ() {
		if slices.ContainsFunc(ofOtherClusters, func(prefix string) bool { return strings.HasPrefix(variable, prefix) }) {
			name, _, _ := strings.Cut(variable, "=")
			// These fail only for an invalid name.
			_ = os.Unsetenv(name)
		}
	}
	_ = os.Setenv("KUBECONFIG", noKubeconfig)
}
