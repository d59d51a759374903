package controlplane

// This file shows the writes of a failed test. The program kvorum reads them from the store and from the audit log.

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/go-logr/logr"

	"kvorum/internal/command"
)

// The list of a long test takes up to half of this.
const failureMax = time.Minute

// enableAuditLog adds the flags for it, unless the suite has its own. Without the log, a failure only lacks the writers.
func (p *Plane) enableAuditLog() {
	directory, err := p.ownDirectory()
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	arguments := append([]string{"test-cluster", "audit-flags", directory}, p.userFlags()...)
	output, _ := command.Run(ctx, p.program, nil, "", arguments...)
	p.auditFlags = nil
	for line := range strings.Lines(output) {
		flag := strings.TrimSuffix(line, "\n")
		name, value, _ := strings.Cut(strings.TrimPrefix(flag, "--"), "=")
		p.environment.ControlPlane.GetAPIServer().Configure().Set(name, value)
		p.auditFlags = append(p.auditFlags, flag)
	}
}

// showWritesOnFailure must be called before the test adds its clean-ups, so that their writes are shown too.
func (p *Plane) showWritesOnFailure(t T) {
	began, shownBefore := time.Now(), p.failuresShown
	t.Cleanup(func() {
		t.Helper()
		// A test fails with its subtests, which have shown their own writes. Without an API server, there are no objects.
		if !t.Failed() || p.failuresShown != shownBefore || p.loginDirectory == "" {
			return
		}
		p.failuresShown++
		name, hasName := nameOf(t).(string)
		if !hasName {
			name = "the test"
		}
		ctx, cancel := context.WithTimeout(context.Background(), failureMax)
		defer cancel()
		text, err := p.run(ctx, "test-cluster", "failure", p.store().String(), name, strconv.FormatInt(began.UnixMicro(), 10))
		if err != nil {
			text = fmt.Sprintf("cannot show the writes of the test: %v", err)
		}
		t.Logf("%s", strings.TrimSpace(text))
	})
}

// withWriter names the manager in the audit log, and its controller if that has StartManager's logger. The beginning of
// the user agent stays, because it is the default field manager.
func withWriter(request *http.Request) *http.Request {
	writer := "manager"
	if sink, isOwn := logr.FromContextOrDiscard(request.Context()).GetSink().(resultSink); isOwn && sink.controller != "" {
		// A header cannot have all characters.
		writer += "/" + strings.Trim(strconv.QuoteToASCII(sink.controller), `"`)
	}
	request = request.Clone(request.Context())
	request.Header.Set("User-Agent", request.UserAgent()+" kvorum-writer="+writer)
	return request
}
