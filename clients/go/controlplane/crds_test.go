package controlplane

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

func TestOnlyTheRefusalOfANewCacheIsRepeated(t *testing.T) {
	for _, last := range []struct {
		code int
		body string
	}{{http.StatusOK, "objects"}, {http.StatusTooManyRequests, "etcdserver: too many requests"}} {
		sent := 0
		response, err := untilCacheWorks(func() (*http.Response, error) {
			code, body := last.code, last.body
			if sent++; sent == 1 {
				code, body = http.StatusTooManyRequests, `{"message": "storage is (re)initializing"}`
			}
			return &http.Response{StatusCode: code, Body: io.NopCloser(strings.NewReader(body))}, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if body, _ := io.ReadAll(response.Body); sent != 2 || response.StatusCode != last.code || string(body) != last.body {
			t.Errorf("after %d requests, the response is %d %q", sent, response.StatusCode, body)
		}
	}
}
