package client

import (
	"encoding/json"
	"net/url"
	"strings"
	"time"

	"novacron.internal/provider/internal/api"
)

// Describe returns the call that Call would make, as a step of a sequence of dry runs.
func Describe[P, R any](c *Client, route api.Route[P, R], params P, options ...Option) (api.Step, error) {
	r, err := newRequest(c, route, params, options)
	if err != nil {
		return api.Step{}, err
	}
	step := api.Step{Method: r.method, Path: r.path, Body: json.RawMessage(r.body)}
	if r.isDryRun() {
		step.Path = strings.TrimPrefix(step.Path, "/plans")
	}
	if node := r.header.Get("Novacron-Node"); node != "" {
		step.Path = "/nodes/" + url.PathEscape(node) + step.Path
	}
	if len(r.query) > 0 {
		step.Path += "?" + r.query.Encode()
	}
	if project := r.header.Get("Novacron-Project"); project != "" {
		step.Project = &project
	}
	return step, nil
}

// HasChanged says whether the client has sent a change, as it does only in an apply.
func (c *Client) HasChanged() bool { return c.hasChanged.Load() }

// IsIdle says whether no call but dry runs has been under way for that long.
func (c *Client) IsIdle(duration time.Duration) bool {
	if c.calls.Load() > 0 {
		return false
	}
	last := c.lastCall.Load()
	return last == nil || time.Since(*last) >= duration
}
