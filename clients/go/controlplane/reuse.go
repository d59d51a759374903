package controlplane

// This file lets envtest use a control plane that `kvorum kubernetes` runs in another terminal. To envtest, that is an
// existing cluster. The program kvorum finds, locks and resets it, and no kubeconfig of the user is read.

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/internal/command"
)

const (
	reuseVariable = "KVORUM_REUSE"
	// envtest gives its administrator this rate of requests, and twice the burst.
	adminQPS = 1000
	// The certificate of a user is valid for this time, as in envtest.
	userLifetime = 7 * 24 * time.Hour
)

// reusedPlane is the use of a running control plane by one environment.
type reusedPlane struct {
	plane *Plane
	// It holds the lock. It is nil if the control plane cannot be used, and err then says why.
	process *exec.Cmd
	err     error
	members int
	// Those of the API server that kvorum has compared.
	flags []string
}

// The last one in this process.
var lastReused *reusedPlane

// reuse prepares the environment. After an error, environment.Start fails with it.
func (p *Plane) reuse() {
	hideRealCluster()
	lastReused.releaseIfStopped()
	yes := true
	p.environment.UseExistingCluster = &yes
	p.reused = &reusedPlane{plane: p}
	if p.reused.err = p.attach(); p.reused.err != nil {
		p.environment.Config = &rest.Config{Host: "https://kvorum-hides-your-cluster.invalid"}
		failClients(p.environment.Config, fmt.Errorf("the cause is $%s: %w", reuseVariable, p.reused.err))
		return
	}
	lastReused = p.reused
	p.shortenCRDPoll()
	p.hookClients(p.environment.Config)
}

func (p *Plane) attach() error {
	arguments := []string{"kubernetes", "--write-out=json", "--members=" + cmp.Or(os.Getenv("ETCD_TEST_MEMBERS"), "1")}
	p.reused.flags = p.userFlags()
	for _, flag := range p.reused.flags {
		arguments = append(arguments, "--api-server-flags="+flag)
	}
	process := exec.Command(p.program, arguments...)
	var reason bytes.Buffer
	process.Stderr = &reason
	output, err := process.StdoutPipe()
	if err == nil {
		err = process.Start()
	}
	if err != nil {
		return command.CannotRun(err)
	}
	var ready struct {
		Variables map[string]string
		Store     struct {
			Control   string
			Endpoints []string
			Members   []any
		}
	}
	if json.NewDecoder(output).Decode(&ready) != nil || len(ready.Store.Endpoints) == 0 {
		// The reason is complete only after the end of the process, and tells more than its exit code.
		_ = process.Wait()
		return errors.New(strings.TrimPrefix(strings.TrimSpace(reason.String()), "Error: "))
	}
	p.reused.process, p.reused.members = process, len(ready.Store.Members)
	p.loginDirectory = ready.Variables["KVORUM_KUBERNETES_DIRECTORY"]
	// kvorum empties this directory for each suite.
	own := filepath.Join(p.loginDirectory, "suite")
	store := p.environment.ControlPlane.Etcd
	store.DataDir, p.urlsFile = own, filepath.Join(own, "urls.json")
	if store.URL, err = url.Parse(ready.Store.Endpoints[0]); err != nil {
		return err
	}
	if err := os.WriteFile(p.urlsFile, fmt.Appendf(nil, `{"control": %q}`, ready.Store.Control), 0o600); err != nil {
		return err
	}
	return p.describeAPIServer(own)
}

// describeAPIServer sets what envtest would know of an API server that it has started, so that AddUser works.
func (p *Plane) describeAPIServer(certDir string) error {
	file := func(name string) string { return filepath.Join(p.loginDirectory, name) }
	var login struct{ Address, Program string }
	text, errLogin := os.ReadFile(file("login.json"))
	authority, errAuthority := tls.LoadX509KeyPair(file("ca.crt"), file("ca.key"))
	// UseControllers gives these to its controller manager.
	errFiles := errors.Join(os.Symlink(file("ca.crt"), filepath.Join(certDir, "apiserver.crt")),
		os.Symlink(file("apiserver.key"), filepath.Join(certDir, "sa-signer.key")))
	if err := errors.Join(errLogin, errAuthority, errFiles, json.Unmarshal(text, &login)); err != nil {
		return err
	}
	server, address := p.environment.ControlPlane.GetAPIServer(), url.URL{Host: login.Address}
	server.SecureServing.Address, server.SecureServing.Port = address.Hostname(), address.Port()
	server.SecureServing.CA = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: authority.Leaf.Raw})
	server.Authn, server.CertDir, p.apiServerPath = &signer{authority: authority}, certDir, login.Program
	p.environment.ControlPlane.KubectlPath = filepath.Join(p.loginDirectory, "bin", "kubectl")
	user, err := p.environment.AddUser(envtest.User{Name: admin, Groups: []string{"system:masters"}},
		&rest.Config{QPS: adminQPS, Burst: 2 * adminQPS})
	if err == nil {
		p.environment.Config = user.Config()
	}
	return err
}

// checkFlags runs in environment.Start.
func (r *reusedPlane) checkFlags() error {
	if r != nil && !slices.Equal(r.flags, r.plane.userFlags()) {
		return fmt.Errorf("the cause is $%s: the flags of the API server have changed after New; set them before it", reuseVariable)
	}
	return nil
}

func (r *reusedPlane) checkMembers(count int) error {
	if r.err == nil && r.members < count {
		return fmt.Errorf("the control plane in $%s has fewer members; start it with --members=%d", reuseVariable, count)
	}
	return r.err
}

// releaseIfStopped lets a suite use one environment after another. The only trace of environment.Stop is that it removes
// the certificates for webhooks.
func (r *reusedPlane) releaseIfStopped() {
	if r == nil || r.process == nil {
		return
	}
	certificates := r.plane.environment.WebhookInstallOptions.LocalServingCertDir
	if _, err := os.Stat(certificates); err != nil && certificates != "" {
		// Its error has failed a test already.
		_ = r.plane.stopControllers()
		// These fail if the process has ended already.
		_ = r.process.Process.Signal(syscall.SIGTERM)
		_ = r.process.Wait()
		r.process = nil
	}
}

// signer creates users with the CA of the control plane. envtest calls the other methods only for its own API servers.
type signer struct {
	envtest.Authn
	authority tls.Certificate
}

func (s *signer) AddUser(user envtest.User, base *rest.Config) (*rest.Config, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	certificate, errCertificate := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject:     pkix.Name{CommonName: user.Name, Organization: user.Groups},
		NotBefore:   s.authority.Leaf.NotBefore,
		NotAfter:    time.Now().Add(userLifetime),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, s.authority.Leaf, key.Public(), s.authority.PrivateKey)
	private, errKey := x509.MarshalPKCS8PrivateKey(key)
	config := rest.CopyConfig(base)
	config.CertData = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})
	config.KeyData = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	return config, errors.Join(errCertificate, errKey)
}
