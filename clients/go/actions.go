package kvorum

// This file has a method for each action of `kvorum test-cluster`.

import (
	"net/url"
	"slices"
	"strings"
	"time"
)

// Selector says which requests or watchers a fault affects. An empty one means the next write, or all watchers.
type Selector struct {
	// Prefix selects those that concern a key with this prefix.
	Prefix string
	// Client selects those of a named client.
	Client string
	// Method is "write", "read", "any", or one method, such as "txn".
	Method string
	// Count selects so many requests.
	Count int
	// Probability selects each request with this probability.
	Probability float64
}

// after returns these words, and then the options.
func (s Selector) after(words ...string) []string {
	return slices.Concat(words, option("prefix", s.Prefix), option("client", s.Client),
		option("method", s.Method), option("count", s.Count), option("probability", s.Probability))
}

// Do applies any action, and returns its error. A word such as "count=2" is an option.
func (c *Cluster) Do(words ...string) error {
	_, err := c.request("POST", pathOf(words), "", c.Timeout)
	return err
}

// pathOf returns the path and the query of an action.
func pathOf(words []string) string {
	path, query := "", url.Values{}
	for _, word := range words {
		if name, value, isOption := strings.Cut(word, "="); isOption {
			query.Add(name, value)
		} else {
			path += "/" + url.PathEscape(word)
		}
	}
	return strings.TrimSuffix(path+"?"+query.Encode(), "?")
}

// Start begins the faults of `kvorum run --start request`.
func (c *Cluster) Start(t T) {
	t.Helper()
	check(t, c.Do("start"))
}

// AddClient returns endpoints for this named client only.
func (c *Cluster) AddClient(t T, client string) []string {
	t.Helper()
	var answer struct{ Endpoints []string }
	check(t, c.ask("POST", "/add-client/"+url.PathEscape(client), &answer))
	return answer.Endpoints
}

// ExpireLease ends the lease of this key, the lease with this ID, or "all".
func (c *Cluster) ExpireLease(t T, lease string) {
	t.Helper()
	c.fault(t, "expire-lease", "key="+lease)
}

// Kill ends a member at once, as SIGKILL does.
func (c *Cluster) Kill(t T, member string) {
	t.Helper()
	check(t, c.Do("kill", member))
}

// Stop shuts a member down gracefully.
func (c *Cluster) Stop(t T, member string) {
	t.Helper()
	check(t, c.Do("stop", member))
}

// Restart starts a member again. "all" starts those that are down.
func (c *Cluster) Restart(t T, member string) {
	t.Helper()
	check(t, c.Do("restart", member))
}

// Pause makes a member hang with open connections, as SIGSTOP does.
func (c *Cluster) Pause(t T, member string) {
	t.Helper()
	check(t, c.Do("pause", member))
}

// Resume ends a pause.
func (c *Cluster) Resume(t T, member string) {
	t.Helper()
	check(t, c.Do("resume", member))
}

// Cut lets nothing pass from one member to another. The other direction still works.
func (c *Cluster) Cut(t T, sender, receiver string) {
	t.Helper()
	check(t, c.Do("cut", sender, receiver))
}

// Isolate cuts a member off from all others.
func (c *Cluster) Isolate(t T, member string) {
	t.Helper()
	check(t, c.Do("isolate", member))
}

// Partition cuts the network between groups, such as "m1,m2" and "m3".
func (c *Cluster) Partition(t T, groups ...string) {
	t.Helper()
	check(t, c.Do(append([]string{"partition"}, groups...)...))
}

// DelayNetwork delays what a member sends to others and gets from them.
func (c *Cluster) DelayNetwork(t T, member string, duration time.Duration) {
	t.Helper()
	check(t, c.Do("delay-network", member, duration.String()))
}

// NoLeader returns when no member has a leader, and keeps it so for the duration.
func (c *Cluster) NoLeader(t T, duration time.Duration) {
	t.Helper()
	check(t, c.Do("no-leader", duration.String()))
}

// Heal ends all faults. Members that are down stay down.
func (c *Cluster) Heal(t T) {
	t.Helper()
	check(t, c.Do("heal"))
}

// DelayDisk delays each sync of a member's log.
func (c *Cluster) DelayDisk(t T, member string, duration time.Duration) {
	t.Helper()
	check(t, c.Do("delay-disk", member, duration.String()))
}

// FailDisk makes a member's next sync fail, so that it stops.
func (c *Cluster) FailDisk(t T, member string) {
	t.Helper()
	check(t, c.Do("fail-disk", member))
}

// FillDisk makes a member refuse writes, as with a full disk.
func (c *Cluster) FillDisk(t T, member string) {
	t.Helper()
	check(t, c.Do("fill-disk", member))
}

// FreeDisk makes a member with a full disk accept writes again.
func (c *Cluster) FreeDisk(t T, member string) {
	t.Helper()
	check(t, c.Do("free-disk", member))
}

// MoveLeader transfers leadership to a member.
func (c *Cluster) MoveLeader(t T, member string) {
	t.Helper()
	check(t, c.Do("move-leader", member))
}

// AddMember adds a member and starts it.
func (c *Cluster) AddMember(t T) {
	t.Helper()
	check(t, c.Do("add-member"))
}

// RemoveMember removes a member from the cluster.
func (c *Cluster) RemoveMember(t T, member string) {
	t.Helper()
	check(t, c.Do("remove-member", member))
}

// AdvanceClock lets leases expire as if the duration had passed.
func (c *Cluster) AdvanceClock(t T, duration time.Duration) {
	t.Helper()
	check(t, c.Do("advance-clock", duration.String()))
}

// IsolateClient lets nothing pass between a named client and the members.
func (c *Cluster) IsolateClient(t T, client string) {
	t.Helper()
	check(t, c.Do("isolate-client", client))
}

// DelayClient delays what a named client sends and gets.
func (c *Cluster) DelayClient(t T, client string, duration time.Duration) {
	t.Helper()
	check(t, c.Do("delay-client", client, duration.String()))
}

// DropConnections breaks the connections of a named client.
func (c *Cluster) DropConnections(t T, client string) {
	t.Helper()
	check(t, c.Do("drop-connections", client))
}

// LoseResponse applies a write, and answers that it timed out.
func (c *Cluster) LoseResponse(t T, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("lose-response")...)
}

// FailRequest refuses a request with an error of etcd, such as "leader-changed".
func (c *Cluster) FailRequest(t T, etcdError string, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("fail-request", etcdError)...)
}

// DelayRequest applies a request late, even if its client has given up.
func (c *Cluster) DelayRequest(t T, duration time.Duration, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("delay-request", duration.String())...)
}

// LateWrite answers that a write timed out, and applies it after the next one to its key.
func (c *Cluster) LateWrite(t T, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("late-write")...)
}

// HoldResponse applies a write, and stays silent until its client gives up, or for 7 seconds.
func (c *Cluster) HoldResponse(t T, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("hold-response")...)
}

// FailRead refuses a read and its repetitions, until its client gives up.
func (c *Cluster) FailRead(t T, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("fail-read")...)
}

// AdvanceRevision puts and deletes a key, as another client could.
func (c *Cluster) AdvanceRevision(t T) {
	t.Helper()
	check(t, c.Do("advance-revision"))
}

// HoldWatch holds back the events of watchers until the faults are healed.
func (c *Cluster) HoldWatch(t T, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("hold-watch")...)
}

// DelayWatch delays the events of watchers.
func (c *Cluster) DelayWatch(t T, duration time.Duration, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("delay-watch", duration.String())...)
}

// CancelWatch ends the streams of watchers with an error.
func (c *Cluster) CancelWatch(t T, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("cancel-watch")...)
}

// Compact compacts up to the current revision.
func (c *Cluster) Compact(t T) {
	t.Helper()
	check(t, c.Do("compact"))
}

// CompactWatch lets a compaction pass watchers, and ends all holds of watchers.
func (c *Cluster) CompactWatch(t T, selector Selector) {
	t.Helper()
	c.fault(t, selector.after("compact-watch")...)
}

// HoldRenewals answers no renewal of a lease until it has expired. It takes a key, an ID, "one" or "all".
func (c *Cluster) HoldRenewals(t T, lease string) {
	t.Helper()
	c.fault(t, "hold-renewals", "key="+lease)
}

// ExpireTokens lets all tokens of logins expire.
func (c *Cluster) ExpireTokens(t T) {
	t.Helper()
	c.fault(t, "expire-tokens")
}

// SaveSnapshot saves a snapshot, which can be restored later.
func (c *Cluster) SaveSnapshot(t T) {
	t.Helper()
	check(t, c.Do("save-snapshot"))
}

// RestoreSnapshot restores the saved snapshot on all members, so that the revision goes back.
func (c *Cluster) RestoreSnapshot(t T) {
	t.Helper()
	check(t, c.Do("restore-snapshot"))
}

// Quiet ends all faults and schedules, and restarts the members that are down.
func (c *Cluster) Quiet(t T) {
	t.Helper()
	check(t, c.Do("quiet"))
}
