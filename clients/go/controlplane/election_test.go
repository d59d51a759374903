package controlplane

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

type methods []string

func (m *methods) RoundTrip(request *http.Request) (*http.Response, error) {
	*m = append(*m, request.Method)
	return &http.Response{Body: http.NoBody}, nil
}

func TestAManagerDeletesOnlyTheLeaseThatItFindsAtItsStart(t *testing.T) {
	var sent methods
	candidate := &onlyCandidate{next: &sent}
	for _, agent := range []string{"test", "test/leader-election", "test/leader-election"} {
		request := httptest.NewRequest(http.MethodGet, "/", nil)
		request.Header.Set("User-Agent", agent)
		_, _ = candidate.RoundTrip(request)
	}
	if got := fmt.Sprint(sent); got != "[GET DELETE GET GET]" {
		t.Error(got)
	}
}
