package controlplane

// This file lets a manager that Explore starts win its leader election at once.

import (
	"net/http"
	"strings"
	"sync/atomic"
)

// onlyCandidate deletes the Lease of the leader election before the manager first reads it. The holder can only
// be a manager that has ended, and each run would otherwise wait until its Lease has expired.
type onlyCandidate struct {
	next http.RoundTripper
	// The manager outlives Explore, and a later test can give the Lease to another holder.
	hasRead atomic.Bool
}

func (c *onlyCandidate) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.Method == http.MethodGet && strings.HasSuffix(request.UserAgent(), "/leader-election") && !c.hasRead.Swap(true) {
		deletion := request.Clone(request.Context())
		deletion.Method = http.MethodDelete
		// If this fails, the manager waits as it does in production.
		if response, err := c.next.RoundTrip(deletion); err == nil {
			response.Body.Close()
		}
	}
	return c.next.RoundTrip(request)
}

// WrappedRoundTripper lets client-go find the transport of the connections.
func (c *onlyCandidate) WrappedRoundTripper() http.RoundTripper { return c.next }
