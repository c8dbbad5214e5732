package client

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"reflect"
	"strconv"
	"strings"
	"time"

	"novacron.internal/provider/internal/api"
)

const (
	apiPrefix = "/api/v1"
	pageSize  = 1000
	// maxPages ends a list whose cursors go round in a circle.
	maxPages = 1000
)

// request is one logical call, which all attempts send unchanged.
type request struct {
	operation, method, path string
	query                   url.Values
	header                  http.Header
	body                    []byte
	file                    *io.SectionReader
	nulls                   []string
	patience                time.Duration
	etag                    *string
	againIfCutOff           bool
	lastingCode             string
}

func (r *request) changes() bool { return r.method != http.MethodGet && !r.isDryRun() }

func (r *request) isDryRun() bool { return strings.HasPrefix(r.operation, "plan.") }

// Option adjusts one call.
type Option func(*request)

func withHeader(name, value string) Option {
	return func(r *request) {
		if r.header.Del(name); value != "" {
			r.header.Set(name, value)
		}
	}
}

// InProject replaces the provider's project, unless it is empty.
func InProject(project string) Option {
	if project == "" {
		return func(*request) {}
	}
	return withHeader("Novacron-Project", project)
}

// OnNode has that node handle the call. A 404 then means only that the node lacks the thing.
func OnNode(node string) Option { return withHeader("Novacron-Node", node) }

// IfMatch has the change refused with CodeStale if the resource's ETag is another one.
// An empty tag, as from a node of an earlier release, sets no condition.
func IfMatch(etag string) Option { return withHeader("If-Match", etag) }

// IfAbsent has a change that would overwrite a namesake refused. A node of an earlier release ignores it.
func IfAbsent() Option { return withHeader("If-None-Match", "*") }

// ETag stores the response's ETag, which may be empty.
func ETag(into *string) Option { return func(r *request) { r.etag = into } }

// Null sends these members of the body as null, where that differs from leaving them out.
func Null(members ...string) Option {
	return func(r *request) { r.nulls = append(r.nulls, members...) }
}

// Patience replaces the provider's retry_timeout. With zero, each endpoint is tried once.
func Patience(patience time.Duration) Option { return func(r *request) { r.patience = patience } }

// Lasting names the code of a 503 that, for this call, waiting seldom lifts. If every node that
// responds keeps giving it, it is reported well before the patience ends.
func Lasting(code string) Option { return func(r *request) { r.lastingCode = code } }

// Call performs an operation, on another node or again later if need be. Its error is an *Error.
//
// A change has one Idempotency-Key for all its attempts, so it is made at most once.
func Call[P, R any](ctx context.Context, c *Client, route api.Route[P, R], params P, options ...Option) (R, error) {
	var result R
	r, err := newRequest(c, route, params, options)
	if err == nil {
		err = c.fetch(ctx, r, &result)
	}
	return result, err
}

// Pages returns all pages of a list.
func Pages[P, R any](ctx context.Context, c *Client, route api.Route[P, R], params P, options ...Option) ([]R, error) {
	r, err := newRequest(c, route, params, options)
	if err != nil {
		return nil, err
	}
	r.query.Set("limit", strconv.Itoa(pageSize))
	var pages []R
	for range maxPages {
		var page R
		var paging struct {
			NextCursor string `json:"next_cursor"`
		}
		err := c.fetch(ctx, r, &page, &paging)
		if len(pages) == 0 && r.query.Has("limit") && rejects(err, "limit") {
			r.query.Del("limit") // A node of an earlier release has only whole lists.
			continue
		}
		if err != nil {
			return nil, err
		}
		if pages = append(pages, page); paging.NextCursor == "" {
			return pages, nil
		}
		r.query.Set("cursor", paging.NextCursor)
	}
	return nil, &Error{Detail: fmt.Sprintf("%s has more than %d pages", route.Name, maxPages), Remedy: "use a filter"}
}

// Upload streams a file as the body of an operation.
//
// The node takes no Idempotency-Key here. So an upload is repeated only if the node has refused it
// or has not got all of it; otherwise the error is InDoubt, and the caller looks for the result.
func Upload[P, R any](ctx context.Context, c *Client, route api.Route[P, R], params P, file *os.File, options ...Option) (R, error) {
	var result R
	r, err := newRequest(c, route, params, options)
	if err != nil {
		return result, err
	}
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return result, &Error{Detail: "cannot upload " + file.Name() + ": it is empty, or no regular file", Remedy: "check the path"}
	}
	r.file = io.NewSectionReader(file, 0, info.Size())
	r.header.Del("Idempotency-Key")
	r.header.Set("Content-Type", "application/octet-stream")
	err = c.fetch(ctx, r, &result)
	return result, err
}

func newRequest[P, R any](c *Client, route api.Route[P, R], params P, options []Option) (*request, error) {
	r := &request{
		operation: route.Name, method: route.Method, path: route.Path,
		query: url.Values{}, header: http.Header{}, patience: c.config.Patience,
	}
	r.header.Set("Authorization", "Bearer "+c.config.Token)
	r.header.Set("User-Agent", c.config.UserAgent)
	if r.changes() {
		r.header.Set("Idempotency-Key", rand.Text())
	}
	InProject(c.config.Project)(r)
	for _, option := range options {
		option(r)
	}
	err := r.placeParameters(reflect.ValueOf(params))
	if err == nil && route.HasBody {
		r.header.Set("Content-Type", "application/json")
		r.body, err = encodeBody(params, r.nulls)
	}
	if err != nil {
		return nil, &Error{Detail: fmt.Sprintf("cannot call %s: %s", route.Name, err)}
	}
	return r, nil
}

func (r *request) placeParameters(params reflect.Value) error {
	for field, value := range params.Fields() {
		if name := field.Tag.Get("path"); name != "" {
			text := strings.Join(texts(value), ",")
			// Any of these would address another route.
			if text == "" || text == "." || text == ".." || strings.Contains(text, "/") {
				return fmt.Errorf("%q is no valid %s", text, name)
			}
			r.path = strings.ReplaceAll(r.path, "{"+name+"}", url.PathEscape(text))
		} else if name := field.Tag.Get("query"); name != "" {
			if values := texts(value); len(values) > 0 {
				r.query.Set(name, strings.Join(values, ","))
			}
		}
	}
	return nil
}

func texts(value reflect.Value) (all []string) {
	switch value = reflect.Indirect(value); value.Kind() {
	case reflect.Invalid:
		return nil
	case reflect.Float64:
		return []string{strconv.FormatFloat(value.Float(), 'f', -1, 64)}
	case reflect.Slice:
		for _, element := range value.Seq2() {
			all = append(all, texts(element)...)
		}
		return all
	}
	return []string{fmt.Sprint(value.Interface())}
}

func encodeBody(params any, nulls []string) ([]byte, error) {
	body, err := json.Marshal(params)
	if err != nil || len(nulls) == 0 {
		return body, err
	}
	var members map[string]json.RawMessage
	if err := json.Unmarshal(body, &members); err != nil {
		return nil, err
	}
	for _, name := range nulls {
		members[name] = json.RawMessage("null")
	}
	return json.Marshal(members)
}

// fetch sends the request, and decodes the response into each of the results.
func (c *Client) fetch(ctx context.Context, r *request, results ...any) error {
	if r.changes() {
		c.hasChanged.Store(true)
	}
	if !r.isDryRun() {
		c.calls.Add(1)
		defer func() {
			c.lastCall.Store(new(time.Now()))
			c.calls.Add(-1)
		}()
	}
	response, failure := c.send(ctx, r)
	if failure != nil {
		return failure
	}
	if r.etag != nil {
		*r.etag = response.header.Get("ETag")
	}
	for _, result := range results {
		if err := json.Unmarshal(response.body, result); err != nil {
			return &Error{
				Detail:  fmt.Sprintf("cannot read the response to %s: %s", r.operation, err),
				Remedy:  "use the provider of the cluster's release",
				InDoubt: r.changes(),
			}
		}
	}
	return nil
}
