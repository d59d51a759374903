package kvorum

// This file has the commands that read and write keys. They go to the leader.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"kvorum/internal/command"
)

// Put writes a key.
func (c *Cluster) Put(t T, key, value string) {
	t.Helper()
	arguments := []string{"etcdctl", "put", "--", key}
	// Standard input can be longer than an argument, but not empty.
	if value == "" {
		arguments = append(arguments, "")
	}
	_, err := c.run(value, arguments...)
	check(t, err)
}

// Get returns the value of a key, and whether there is such a key.
func (c *Cluster) Get(t T, key string) (value string, found bool) {
	t.Helper()
	output, err := c.Etcdctl("get", "--write-out=json", "--", key)
	check(t, err)
	var answer struct{ Kvs []struct{ Value []byte } }
	check(t, json.Unmarshal([]byte(output), &answer))
	if len(answer.Kvs) == 0 {
		return "", false
	}
	return string(answer.Kvs[0].Value), true
}

// Etcdctl runs `kvorum etcdctl` and returns its output.
func (c *Cluster) Etcdctl(arguments ...string) (string, error) {
	return c.run("", append([]string{"etcdctl"}, arguments...)...)
}

// SaveState saves the keys in a file. The flags are those of `kvorum state`, such as "--prefix=/jobs/".
func (c *Cluster) SaveState(t T, file string, flags ...string) {
	t.Helper()
	c.state(t, "save", file, flags)
}

// DiffState returns the keys that differ from the saved ones, as text. It is empty if none does.
func (c *Cluster) DiffState(t T, file string, flags ...string) string {
	t.Helper()
	return c.state(t, "diff", file, flags)
}

// ResetState puts the saved keys back, and deletes the added ones.
func (c *Cluster) ResetState(t T, file string, flags ...string) {
	t.Helper()
	c.state(t, "reset", file, flags)
}

func (c *Cluster) state(t T, name, file string, flags []string) string {
	t.Helper()
	output, err := c.run("", slices.Concat([]string{"state", name}, flags, []string{"--", file})...)
	check(t, err)
	return output
}

func (c *Cluster) run(stdin string, arguments ...string) (string, error) {
	var leader Member
	if err := c.ask("GET", "/leader", &leader); err != nil {
		return "", err
	}
	variables := slices.Concat(
		option("ETCDCTL_ENDPOINTS", leader.ClientURL),
		option("ETCDCTL_CACERT", c.CACert),
		option("ETCDCTL_CERT", c.Cert),
		option("ETCDCTL_KEY", c.Key),
	)
	if c.rootPassword != "" {
		variables = append(variables, "ETCDCTL_USER=root:"+c.rootPassword)
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	output, err := command.Run(ctx, c.binary, variables, stdin, arguments...)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w; raise the timeout of %v", err, c.Timeout)
	}
	return output, err
}
