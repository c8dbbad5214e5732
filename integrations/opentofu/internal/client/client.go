// Package client calls NovaCron's REST API on whichever node of a cluster responds.
package client

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

const defaultPort = "7400"

// DefaultPatience covers the restart of a node, and the election of a leader.
const DefaultPatience = 2 * time.Minute

// Config says where the cluster is, and who calls it.
type Config struct {
	// Endpoints come from ParseEndpoint. There is at least one.
	Endpoints []*url.URL
	Token     string
	// Authorities are trusted in place of the system's, unless this is nil.
	Authorities *x509.CertPool
	// Project is that of short names. If it is empty, the node chooses the token's.
	Project   string
	UserAgent string
	// Patience is how long a call is repeated while no node serves it.
	Patience time.Duration
}

// timing has the client's pauses and deadlines, which tests shorten.
type timing struct {
	firstPause, longestPause time.Duration
	// A node that has been silent for probeAfter is hung if a probe gets no response in probeLimit.
	probeAfter, probeLimit time.Duration
	// stall ends an attempt at a node that responds to probes, but not to the call.
	stall time.Duration
	// grace is what a change or a cancellation still gets after Ctrl-C or the deadline.
	grace time.Duration
	// lasting is how long a code that Lasting names is waited out.
	lasting time.Duration
}

type endpoint struct {
	url *url.URL
	// Under a name that both of its certificates have, a node shows the cluster's to a client
	// without ALPN, and its api.certificate to the others. Either may be the trusted one.
	offersALPN atomic.Bool
}

// Client may be used by many goroutines.
type Client struct {
	config    Config
	timing    timing
	endpoints []*endpoint
	// transports are by endpoint.offersALPN.
	transports map[bool]*http.Transport
	// current is the index of the endpoint that has served the last call.
	current atomic.Int32
	// reachable says that a node has responded, and that no call has given up on all since.
	// Without it a wrong address would take the whole patience to report, once for each resource.
	reachable atomic.Bool
	// hasChanged says that a change has been sent.
	hasChanged atomic.Bool
	// calls are under way, and lastCall has ended last. Dry runs do not count.
	calls    atomic.Int32
	lastCall atomic.Pointer[time.Time]
}

// New returns a client, which has not connected yet.
func New(config Config) *Client {
	c := &Client{
		config: config,
		timing: timing{
			firstPause: 100 * time.Millisecond, longestPause: 2 * time.Second,
			probeAfter: 5 * time.Second, probeLimit: 10 * time.Second,
			stall: 150 * time.Second, grace: 15 * time.Second, lasting: 15 * time.Second,
		},
		transports: map[bool]*http.Transport{
			false: newTransport(config.Authorities),
			true:  newTransport(config.Authorities, "http/1.1"),
		},
	}
	for _, address := range config.Endpoints {
		c.endpoints = append(c.endpoints, &endpoint{url: address})
	}
	return c
}

func newTransport(authorities *x509.CertPool, alpn ...string) *http.Transport {
	// With a TLS configuration of its own, a transport speaks only HTTP/1.1.
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: 10 * time.Second}).DialContext,
		TLSClientConfig:     &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: authorities, NextProtos: alpn},
		TLSHandshakeTimeout: 30 * time.Second,
		MaxIdleConnsPerHost: 64,
		IdleConnTimeout:     time.Minute,
	}
}

// Project returns the provider's project, which is empty if the node is to choose it.
func (c *Client) Project() string { return c.config.Project }

// ParseEndpoint reads HOST, HOST:PORT or a URL. Its error repeats nothing, since a URL may hold a secret.
func ParseEndpoint(text string) (*url.URL, error) {
	text = strings.TrimSpace(text)
	hasScheme := strings.Contains(text, "://")
	if !hasScheme {
		text = "https://" + text
	}
	address, err := url.Parse(text)
	switch {
	case err != nil || address.Hostname() == "" || (strings.Count(address.Host, ":") > 1 && address.Host[0] != '['):
		return nil, errors.New("it is neither HOST:PORT nor a URL")
	case address.Scheme != "https" && address.Scheme != "http":
		return nil, errors.New("the scheme must be https or http")
	case address.User != nil || address.RawQuery != "" || address.Fragment != "":
		return nil, errors.New("a user, a query and a fragment are not allowed")
	}
	if !hasScheme && address.Port() == "" {
		address.Host = net.JoinHostPort(address.Hostname(), defaultPort)
	}
	address.Path = strings.TrimSuffix(strings.TrimRight(address.Path, "/"), apiPrefix)
	address.RawPath = ""
	return address, nil
}
