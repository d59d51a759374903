package envtest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

const nodes, pods = 5_000, 150_000

// BenchmarkLargeCluster starts an API server on a full store that has just started. It reports the time until
// /readyz and until the watch cache lists the pods of a node, and the store's CPU time and memory meanwhile.
func BenchmarkLargeCluster(b *testing.B) {
	for _, store := range namedStores() {
		b.Run(store[0], func(b *testing.B) {
			data := b.TempDir()
			fill(b, &envtest.Etcd{Path: store[1], DataDir: data})
			startOn(b, &envtest.Etcd{Path: store[1], DataDir: data, StartTimeout: 5 * time.Minute})
		})
	}
}

// fill creates a node (4 kB) and a pod (5.5 kB) through an API server, and writes copies of their bytes to the store.
func fill(b *testing.B, store *envtest.Etcd) {
	store.Configure().Set("snapshot-count", "10") // Otherwise etcd reads the whole log into memory when it restarts.
	plane := envtest.ControlPlane{Etcd: store}
	must(b, plane.Start())
	defer func() { must(b, plane.Stop()) }()
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node-0000"}}
	container := corev1.Container{Name: "app", Image: "example.com/app:1"}
	for n := range 40 {
		image := fmt.Sprintf("example.com/app@sha256:%x", uuid.NewUUID()[:32])
		node.Status.Images = append(node.Status.Images, corev1.ContainerImage{Names: []string{image}})
		container.Env = append(container.Env, corev1.EnvVar{Name: fmt.Sprint("SETTING_", n), Value: string(uuid.NewUUID())})
	}
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "pod-000000"}}
	pod.Spec = corev1.PodSpec{NodeName: node.Name, Containers: []corev1.Container{container}}
	api := admin(b, &plane).CoreV1()
	node, err := api.Nodes().Create(b.Context(), node, metav1.CreateOptions{})
	must(b, err)
	pod, err = api.Pods("default").Create(b.Context(), pod, metav1.CreateOptions{})
	must(b, err)
	must(b, plane.APIServer.Stop())

	type object = map[string]any
	post := func(method string, request object) (response struct{ Kvs []struct{ Value []byte } }) {
		body, _ := json.Marshal(request)
		answer, err := http.Post(store.URL.String()+"/v3/kv/"+method, "application/json", bytes.NewReader(body))
		must(b, err)
		defer answer.Body.Close()
		if answer.StatusCode != http.StatusOK {
			b.Fatal(method, ": ", answer.Status)
		}
		must(b, json.NewDecoder(answer.Body).Decode(&response))
		return response
	}
	multiply := func(key, uid string, count int) {
		value := string(post("range", object{"key": []byte(key)}).Kvs[0].Value)
		var puts []object
		for n := range count {
			// Protobuf stays valid because the lengths stay the same.
			change := strings.NewReplacer(pod.Name, fmt.Sprintf("pod-%06d", n), node.Name, fmt.Sprintf("node-%04d", n%nodes), uid, string(uuid.NewUUID())).Replace
			puts = append(puts, object{"request_put": object{"key": []byte(change(key)), "value": []byte(change(value))}})
			if len(puts) == 100 || n == count-1 {
				post("txn", object{"success": puts})
				puts = nil
			}
		}
	}
	multiply("/registry/minions/"+node.Name, string(node.UID), nodes)
	multiply("/registry/pods/default/"+pod.Name, string(pod.UID), pods)
}

func startOn(b *testing.B, store *envtest.Etcd) {
	must(b, store.Start())
	plane := envtest.ControlPlane{Etcd: store, APIServer: &envtest.APIServer{EtcdURL: store.URL, StartTimeout: 5 * time.Minute}}
	defer func() { must(b, plane.Stop()) }()
	// envtest does not tell the process ID. The store is the only child.
	pid, err := exec.Command("pgrep", "-P", fmt.Sprint(os.Getpid())).Output()
	must(b, err)
	process := "/proc/" + strings.TrimSpace(string(pid))
	// read returns one of the numbers that follow a text in a file of the process.
	read := func(file, after string, index int) (number float64) {
		text, err := os.ReadFile(process + file)
		must(b, err)
		_, rest, _ := strings.Cut(string(text), after)
		_, err = fmt.Sscan(strings.Fields(rest)[index], &number)
		must(b, err)
		return number
	}
	cpuSeconds := func() float64 { return (read("/stat", ") ", 11) + read("/stat", ") ", 12)) / 100 }
	memory := func(field, unit string) { b.ReportMetric(read("/status", field, 0)/1024, unit) }

	must(b, os.WriteFile(process+"/clear_refs", []byte("5"), 0)) // Resets the peak.
	memory("VmRSS:", "before-MiB")
	cpu, began := cpuSeconds(), time.Now()
	must(b, plane.APIServer.Start())
	api := admin(b, &plane).RESTClient()
	await := func(uri, unit, expected string) {
		for {
			answer, err := api.Get().RequestURI(uri).MaxRetries(0).DoRaw(b.Context()) // Its retries wait too long.
			if err == nil && strings.Contains(string(answer), expected) {
				b.ReportMetric(time.Since(began).Seconds(), unit)
				return
			} else if time.Since(began) > 10*time.Minute {
				b.Fatalf("%s: %v: %.500s", uri, err, answer)
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
	await("/readyz", "ready-s", "ok")
	// With a selector, the API server refuses the list until its cache is full.
	await(fmt.Sprintf("/api/v1/pods?fieldSelector=spec.nodeName=node-%04d", nodes-1), "listed-s", fmt.Sprintf("pod-%06d", pods-1))
	b.ReportMetric(cpuSeconds()-cpu, "store-cpu-s")
	time.Sleep(30 * time.Second)
	memory("VmHWM:", "peak-MiB")
	memory("VmRSS:", "after-MiB")
	memory("RssAnon:", "after-anonymous-MiB") // Without the database file, which etcd maps.
	b.ReportMetric(0, "ns/op")
}

func admin(b *testing.B, plane *envtest.ControlPlane) *kubernetes.Clientset {
	user, err := plane.AddUser(envtest.User{Name: "admin", Groups: []string{"system:masters"}}, nil)
	must(b, err)
	return kubernetes.NewForConfigOrDie(user.Config())
}
