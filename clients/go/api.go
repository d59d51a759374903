package kvorum

// This file has the requests to the HTTP API, and its queries, reports and schedules.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

const defaultScheduleTimeout = 10 * time.Minute

// Unlike the default one, this transport uses no proxy and leaves no goroutine.
var transport = &http.Transport{DisableKeepAlives: true}

// Member is a member, with its active faults.
type Member struct {
	Name      string   `json:"name"`
	ID        string   `json:"id"`
	ClientURL string   `json:"client_url"`
	State     string   `json:"state"`
	IsLeader  bool     `json:"is_leader"`
	Term      uint64   `json:"term"`
	Faults    []string `json:"faults"`
}

// ScheduleOptions are the settings of a schedule. An empty field means the default.
type ScheduleOptions struct {
	// Format is "json" (the default), "html", "svg" or "text".
	Format string
	// MaxUnavailable makes the schedule fail if writes or reads are unavailable for longer.
	MaxUnavailable time.Duration
	// Timeout is for the whole schedule. The default is ten minutes.
	Timeout time.Duration
}

// Members returns the members.
func (c *Cluster) Members(t T) []Member {
	t.Helper()
	var answer struct{ Members []Member }
	check(t, c.ask("GET", "/members", &answer))
	return answer.Members
}

// Leader waits for a leader that a majority follows. It fails at once if there can be none.
func (c *Cluster) Leader(t T) (leader Member) {
	t.Helper()
	check(t, c.ask("GET", "/leader", &leader))
	return leader
}

// Report returns what has happened since the start. The format is "json", "html", "svg" or "text".
func (c *Cluster) Report(t T, format string) string {
	t.Helper()
	report, err := c.request("GET", "/report?format="+url.QueryEscape(format), "", c.Timeout)
	check(t, err)
	return report
}

// Schedule runs a fault schedule and returns its report. If the report's verdict is a failure, it also
// returns an error.
func (c *Cluster) Schedule(text string, options ScheduleOptions) (string, error) {
	query := url.Values{"format": {cmp.Or(options.Format, "json")}}
	if options.MaxUnavailable != 0 {
		query.Set("max-unavailable", options.MaxUnavailable.String())
	}
	return c.request("POST", "/schedule?"+query.Encode(), text, cmp.Or(options.Timeout, defaultScheduleTimeout))
}

// ask sends a request, and reads the JSON of its answer.
func (c *Cluster) ask(method, path string, answer any) error {
	text, err := c.request(method, path, "", c.Timeout)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(text), answer)
}

func (c *Cluster) request(method, path, body string, timeout time.Duration) (string, error) {
	name := method + " " + path
	request, err := http.NewRequest(method, strings.TrimRight(c.Control, "/")+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	var text []byte
	response, err := (&http.Client{Transport: transport, Timeout: timeout}).Do(request)
	if err == nil {
		defer response.Body.Close()
		text, err = io.ReadAll(response.Body)
	}
	switch {
	case os.IsTimeout(err):
		return "", fmt.Errorf("%s has no answer after %v; raise the timeout", name, timeout)
	case err != nil:
		return "", fmt.Errorf("%w; the cluster has probably stopped, see its log", err)
	case response.StatusCode != http.StatusOK:
		// An answer that is not JSON is shown as it is.
		answer := struct{ Error string }{string(text)}
		_ = json.Unmarshal(text, &answer)
		return "", fmt.Errorf("%s: %s", name, answer.Error)
	}
	if verdict := response.Header.Get("kvorum-failed"); method == "POST" && verdict != "" {
		// The header does not encode "%", so it may be impossible to decode.
		decoded, _ := url.PathUnescape(verdict)
		return string(text), fmt.Errorf("the schedule has failed: %s", cmp.Or(decoded, verdict))
	}
	return string(text), nil
}
