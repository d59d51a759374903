package controlplane

// This file keeps the code under test away from the developer's real cluster.

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

// A kubeconfig whose server cannot exist. After a missing file, some clients would read ~/.kube/config.
const noCluster = `
apiVersion: v1
kind: Config
current-context: none
contexts: [{name: none, context: {cluster: none, user: none}}]
clusters: [{name: none, cluster: {server: "http://kvorum-hides-your-cluster.invalid"}}]
users: [{name: none, user: {token: none}}]
`

// KUBECONFIG if that cannot be written. The first file exists. The second stops those that skip it.
const unreadable = "/dev/null:/dev/null/kvorum-hides-your-cluster"

// Other names for KUBECONFIG. Without them, a program could fall back to ~/.kube/config too.
var aliases = []string{"KUBE_CONFIG", "KUBE_CONFIG_PATH"}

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

func usesExistingCluster(environment *envtest.Environment) bool {
	if environment.UseExistingCluster != nil {
		return *environment.UseExistingCluster
	}
	return strings.EqualFold(os.Getenv("USE_EXISTING_CLUSTER"), "true")
}

// hideRealCluster lets ctrl.GetConfig and its like find no server for the rest of the process.
func hideRealCluster() {
	if isInsidePlane := filepath.Dir(os.Getenv("KUBECONFIG")) == os.Getenv("KVORUM_KUBERNETES_DIRECTORY"); isInsidePlane {
		return
	}
	kubeconfig := writeNoCluster()
	// Setenv and Unsetenv fail only for an invalid name.
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if slices.Contains(aliases, name) {
			_ = os.Setenv(name, kubeconfig)
		} else if slices.ContainsFunc(ofOtherClusters, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			_ = os.Unsetenv(name)
		}
	}
	_ = os.Setenv("KUBECONFIG", kubeconfig)
}

// writeNoCluster returns the path of noCluster. It is in the cache, because nothing could remove a temporary file.
func writeNoCluster() string {
	cache, err := os.UserCacheDir()
	if err != nil {
		return unreadable
	}
	file := filepath.Join(cache, "kvorum", "no-cluster.kubeconfig")
	// Other tests may read the file at this time.
	draft := file + "." + rand.Text()
	if os.MkdirAll(filepath.Dir(file), 0o700) != nil || os.WriteFile(draft, []byte(noCluster), 0o444) != nil {
		return unreadable
	}
	if os.Rename(draft, file) != nil {
		return unreadable
	}
	return file
}
