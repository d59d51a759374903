package controlplane

// This file lets `kvorum state` reach the API server, so that it can wait until admission policies are enforced.

import (
	"cmp"
	"encoding/json"
	"net"
	"os"
	"path/filepath"

	"k8s.io/client-go/rest"
)

// writeLogin writes the address and the administrator's credentials, in the format of kvorum's admission/login.rs.
func (p *Plane) writeLogin() error {
	// A test can also start only the store.
	if p.environment.Config == nil {
		return nil
	}
	config := rest.CopyConfig(p.environment.Config)
	if err := rest.LoadTLSFiles(config); err != nil {
		return err
	}
	server := p.environment.ControlPlane.GetAPIServer().SecureServing
	address, err := net.ResolveTCPAddr("tcp", server.HostPort())
	if err != nil {
		return err
	}
	// envtest removes this directory.
	directory, err := filepath.Abs(filepath.Join(p.environment.ControlPlane.Etcd.DataDir, "login"))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return err
	}
	login := map[string]string{
		"address":     address.String(),
		"server_name": cmp.Or(config.ServerName, server.Address),
		"token":       config.BearerToken,
	}
	for name, content := range map[string][]byte{"ca": config.CAData, "certificate": config.CertData, "key": config.KeyData} {
		if len(content) == 0 {
			continue
		}
		login[name] = filepath.Join(directory, name)
		if err := os.WriteFile(login[name], content, 0o600); err != nil {
			return err
		}
	}
	content, err := json.Marshal(login)
	if err != nil {
		return err
	}
	p.loginDirectory = directory
	return os.WriteFile(filepath.Join(directory, "login.json"), content, 0o600)
}
