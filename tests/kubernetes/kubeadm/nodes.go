package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	kubeadmapi "k8s.io/kubernetes/cmd/kubeadm/app/apis/kubeadm"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/apiclient"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/staticpod"
)

const (
	// How long a member may take to do anything.
	patience = time.Minute
	// How often manifests and probes are checked.
	interval = 20 * time.Millisecond
)

// A node runs the etcd.yaml of its manifests directory, in the network namespace of its name. It
// is also the Waiter with which kubeadm waits for the kubelet.
type node struct {
	server, directory, name, address, manifests string

	cfg    *kubeadmapi.InitConfiguration
	client kubernetes.Interface
	// How many processes were started.
	starts atomic.Int64

	mutex sync.Mutex
	// The manifest that runs, and its process.
	running []byte
	process *exec.Cmd

	done    chan struct{}
	stopped chan error
}

var _ apiclient.Waiter = &node{}

func newNode(server, directory, name, address string, client kubernetes.Interface) (*node, error) {
	directory = filepath.Join(directory, name)
	cfg, err := configuration(name, address, directory, oldTag)
	if err != nil {
		return nil, err
	}
	node := &node{
		server: server, directory: directory, name: name, address: address,
		manifests: filepath.Join(directory, "manifests"), cfg: cfg, client: client,
		done: make(chan struct{}), stopped: make(chan error, 1),
	}
	if err := os.MkdirAll(node.manifests, 0o700); err != nil {
		return nil, err
	}
	go func() { node.stopped <- node.follow() }()
	return node, nil
}

func (n *node) pki(name string) string { return filepath.Join(n.cfg.CertificatesDir, name) }

func (n *node) manifest() string { return filepath.Join(n.manifests, "etcd.yaml") }

// follow starts, restarts and ends the process as the manifest changes.
func (n *node) follow() error {
	for {
		select {
		case <-n.done:
			return n.end()
		case <-time.After(interval):
		}
		content, err := os.ReadFile(n.manifest())
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if string(content) == string(n.current()) {
			continue
		}
		if err := n.end(); err != nil {
			return err
		}
		if len(content) > 0 {
			if err := n.begin(content); err != nil {
				return err
			}
		}
	}
}

func (n *node) current() []byte {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.running
}

func (n *node) begin(content []byte) error {
	pod, err := staticpod.ReadStaticPodFromDisk(n.manifest())
	if err != nil {
		// kubeadm is still writing it.
		return nil
	}
	container := pod.Spec.Containers[0]
	// DirectoryOrCreate
	if err := os.MkdirAll(n.cfg.Etcd.Local.DataDir, 0o755); err != nil {
		return err
	}
	log, err := os.OpenFile(filepath.Join(n.directory, "etcd.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	process := inside(n.name, append([]string{n.server}, container.Command[1:]...)...)
	process.Stdout, process.Stderr = log, log
	if err := process.Start(); err != nil {
		return err
	}
	n.starts.Add(1)
	n.mutex.Lock()
	n.running, n.process = content, process
	n.mutex.Unlock()

	pod.Name, pod.Status.Conditions = "etcd-"+n.name, []v1.PodCondition{{Type: v1.PodReady, Status: v1.ConditionTrue}}
	pods := n.client.CoreV1().Pods(metav1.NamespaceSystem)
	if _, err = pods.Create(context.Background(), pod, metav1.CreateOptions{}); apierrors.IsAlreadyExists(err) {
		_, err = pods.Update(context.Background(), pod, metav1.UpdateOptions{})
	}
	return err
}

// end stops the process as a kubelet does.
func (n *node) end() error {
	n.mutex.Lock()
	process := n.process
	n.running, n.process = nil, nil
	n.mutex.Unlock()
	if process == nil {
		return nil
	}
	if err := process.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	killed := time.AfterFunc(patience, func() { _ = process.Process.Kill() })
	defer killed.Stop()
	// It ends by the signal, or by itself when it was removed from the cluster.
	_ = process.Wait()
	return nil
}

// leave removes the manifest and the pod, as `kubeadm reset` does.
func (n *node) leave() error {
	if err := os.Remove(n.manifest()); err != nil {
		return err
	}
	pods := n.client.CoreV1().Pods(metav1.NamespaceSystem)
	return pods.Delete(context.Background(), "etcd-"+n.name, metav1.DeleteOptions{})
}

func (n *node) stop() error {
	close(n.done)
	return <-n.stopped
}

func inside(namespace string, command ...string) *exec.Cmd {
	return exec.Command("ip", append([]string{"netns", "exec", namespace}, command...)...)
}

func wait(what string, condition func() (bool, error)) error {
	for deadline := time.Now().Add(patience); ; time.Sleep(interval) {
		if done, err := condition(); done {
			return nil
		} else if time.Now().After(deadline) {
			return fmt.Errorf("waited %v for %s: %w", patience, what, err)
		}
	}
}

// WaitForPodsWithLabel waits until all probes of the pod succeed.
func (n *node) WaitForPodsWithLabel(label string) error {
	if label != "component=etcd" {
		return nil
	}
	return wait("the probes of "+n.name, func() (bool, error) {
		pod, err := staticpod.ReadStaticPodFromDisk(n.manifest())
		if err != nil {
			return false, err
		}
		container := pod.Spec.Containers[0]
		for _, probe := range []*v1.Probe{container.StartupProbe, container.ReadinessProbe, container.LivenessProbe} {
			get, port := probe.HTTPGet, probe.HTTPGet.Port.IntValue()
			if port == 0 {
				port = int(container.Ports[0].ContainerPort)
			}
			address := net.JoinHostPort(get.Host, strconv.Itoa(port))
			output, err := inside(n.name, os.Args[0], "probe", address, get.Path).CombinedOutput()
			if err != nil {
				return false, fmt.Errorf("%s: %s", get.Path, output)
			}
		}
		return true, nil
	})
}

// probe is an httpGet of a kubelet, and returns the exit code.
func probe(address, path string) int {
	client := http.Client{Timeout: 15 * time.Second}
	response, err := client.Get("http://" + address + path)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	defer response.Body.Close()
	if response.StatusCode < 200 || response.StatusCode >= 400 {
		body, _ := io.ReadAll(response.Body)
		fmt.Println(response.Status, string(body))
		return 1
	}
	return 0
}

// WaitForStaticPodSingleHash returns the hash of what runs.
func (n *node) WaitForStaticPodSingleHash(_, component string) (string, error) {
	if component != "etcd" {
		content, err := os.ReadFile(filepath.Join(n.manifests, component+".yaml"))
		return hash(content), err
	}
	return hash(n.current()), nil
}

// WaitForStaticPodHashChange waits until another manifest runs.
func (n *node) WaitForStaticPodHashChange(name, component, previous string) error {
	return wait("a new "+component, func() (bool, error) {
		current, err := n.WaitForStaticPodSingleHash(name, component)
		return err == nil && current != previous && current != hash(nil), err
	})
}

// WaitForStaticPodControlPlaneHashes returns the hashes of the pods that do not run here.
func (n *node) WaitForStaticPodControlPlaneHashes(name string) (map[string]string, error) {
	hashes := map[string]string{}
	for _, component := range []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		found, err := n.WaitForStaticPodSingleHash(name, component)
		if err != nil {
			return nil, err
		}
		hashes[component] = found
	}
	return hashes, nil
}

// WaitForControlPlaneComponents has nothing to wait for: only etcd runs.
func (n *node) WaitForControlPlaneComponents(map[string]*v1.Pod, string) error { return nil }

// WaitForKubelet has nothing to wait for: the kubelet is this node.
func (n *node) WaitForKubelet(string, int32) error { return nil }

// SetTimeout is ignored: the limit is patience.
func (n *node) SetTimeout(time.Duration) {}

func hash(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:])
}

func copyFile(from, to string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o600)
}

func etcdClient(n *node) (*clientv3.Client, error) {
	info := transport.TLSInfo{
		CertFile:      n.pki("apiserver-etcd-client.crt"),
		KeyFile:       n.pki("apiserver-etcd-client.key"),
		TrustedCAFile: n.pki("etcd/ca.crt"),
	}
	tls, err := info.ClientConfig()
	if err != nil {
		return nil, err
	}
	endpoint := "https://" + net.JoinHostPort(n.address, "2379")
	return clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, TLS: tls, DialTimeout: patience})
}
