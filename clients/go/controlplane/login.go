package controlplane

// This file lets kvorum's commands reach the API server, so that they can wait until admission policies are enforced,
// and show the fields of built-in objects.

import (
	"cmp"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"

	"k8s.io/client-go/rest"
)

// writeLogin writes the address and the administrator's credentials, in the format of kvorum's admission/login.rs.
func (p *Plane) writeLogin() error {
	// A test can also start only the store. A reused control plane has its own file.
	if p.environment.Config == nil || p.reused != nil {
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
	directory, err := p.ownDirectory()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return err
	}
	program, _ := absolutePath(p.apiServerPath)
	login := map[string]any{
		"address":     address.String(),
		"server_name": cmp.Or(config.ServerName, server.Address),
		"token":       config.BearerToken,
		"program":     program,
		"flags":       p.userFlags(),
	}
	for name, content := range map[string][]byte{"ca": config.CAData, "certificate": config.CertData, "key": config.KeyData} {
		if len(content) == 0 {
			continue
		}
		file := filepath.Join(directory, name)
		login[name] = file
		if err := os.WriteFile(file, content, 0o600); err != nil {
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

// ownDirectory returns the directory for the credentials and the audit log. envtest removes it with that of the store.
func (p *Plane) ownDirectory() (string, error) {
	return filepath.Abs(filepath.Join(p.environment.ControlPlane.Etcd.DataDir, "kvorum"))
}

// userFlags returns the flags that the suite has given to the API server, in a fixed order.
func (p *Plane) userFlags() []string {
	server := p.environment.ControlPlane.GetAPIServer()
	//lint:ignore SA1019 A suite can still use this field.
	flags := slices.Concat(server.Args, server.Configure().AsStrings(nil))
	flags = slices.DeleteFunc(flags, func(flag string) bool { return slices.Contains(p.auditFlags, flag) })
	slices.Sort(flags)
	return flags
}
