package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/terraform-plugin-log/tflog"
)

const (
	// silenceLimit bounds a connection attempt, a TLS handshake, the silence before a ping, and the wait for its response.
	silenceLimit = 5 * time.Second
	// responseLimit exceeds the 30 s after which an agent gives up a request that has no 'wait'.
	responseLimit = 40 * time.Second
	// retryPeriod is the time after a first failure in which a request is repeated. It outlasts an election in every timing profile.
	retryPeriod = time.Minute
	// retryPause is the pause between two attempts.
	retryPause = 500 * time.Millisecond
	// maxWait is the largest 'wait' that the API accepts.
	maxWait = time.Hour
	// maxResponseBytes is the API's limit for a result.
	maxResponseBytes = 256 << 20
)

// client sends requests to the agent that responded last, and to the others if that one fails.
type client struct {
	endpoints   []string
	current     atomic.Int64
	token       string
	http        *http.Client
	timeout     time.Duration
	retryPeriod time.Duration
}

// request is one call of the API.
type request struct {
	method, path string
	query        url.Values
	// body is sent as a service file if it is a string, and otherwise as JSON.
	body any
	// key is the idempotency key of all attempts.
	key string
	// waits makes the agent respond only when the change has taken effect, or after the provider's timeout.
	waits bool
}

// write returns a request that the cluster applies at most once, however often it is sent.
func write(method, path string, query url.Values, body any) request {
	return request{method: method, path: path, query: query, body: body, key: rand.Text()}
}

// waiting returns the same request with 'wait'. If the request was sent before, this only waits for its effect.
func (r request) waiting() request {
	r.waits = true
	return r
}

// dryRun returns a request for the plan of this write.
func (r request) dryRun() request {
	r.query, r.key = url.Values{"dry_run": {"true"}}, ""
	return r
}

func newClient(endpoints []string, ca []byte, token string, timeout time.Duration) (*client, error) {
	c := &client{token: token, timeout: timeout, retryPeriod: retryPeriod}
	for _, endpoint := range endpoints {
		if parsed, err := url.Parse(endpoint); err != nil || parsed.Scheme != "https" || parsed.Host == "" {
			return nil, fmt.Errorf("the endpoint %q is invalid; use the form https://HOST:7420", endpoint)
		}
		c.endpoints = append(c.endpoints, strings.TrimSuffix(endpoint, "/"))
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, errors.New("no CA certificate is configured; save the output of 'musterctl cert ca', and set ca_certificate to it or MUSTER_CACERT to its path")
	}
	c.http = &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			DialContext:         (&net.Dialer{Timeout: silenceLimit}).DialContext,
			TLSClientConfig:     &tls.Config{RootCAs: roots},
			TLSHandshakeTimeout: silenceLimit,
			// Pings distinguish an agent that waits for a rollout from one that hangs or has lost its network.
			ForceAttemptHTTP2: true,
			HTTP2:             &http.HTTP2Config{SendPingTimeout: silenceLimit, PingTimeout: silenceLimit},
		},
	}
	return c, nil
}

func (c *client) get(ctx context.Context, path string, query url.Values, result any) error {
	return c.do(ctx, request{method: http.MethodGet, path: path, query: query}, result)
}

// do repeats a request until an agent gives a final response, which it decodes into result unless that is nil.
func (c *client) do(ctx context.Context, r request, result any) error {
	deadline := time.Now().Add(c.timeout)
	var outage time.Time
	failures := make(map[string]error)
	for index := int(c.current.Load()); ; index = (index + 1) % len(c.endpoints) {
		endpoint, began := c.endpoints[index], time.Now()
		err := c.attempt(ctx, endpoint, r, deadline, result)
		if ctx.Err() != nil && err != nil {
			return errInterrupted
		}
		if !isTransient(err) || (r.waits && isTimeout(err) && time.Until(deadline) < time.Second) {
			c.current.Store(int64(index))
			return err
		}
		tflog.Warn(ctx, "request failed", map[string]any{"endpoint": endpoint, "path": r.path, "error": err.Error()})
		// Only an agent that was reachable keeps a request open for this long, so this failure begins a new outage.
		if outage.IsZero() || time.Since(began) > responseLimit+silenceLimit && time.Now().Before(deadline) {
			outage = time.Now()
		}
		failures[endpoint] = err
		if hasTriedAll(failures, c.endpoints) && (time.Since(outage) > min(c.retryPeriod, c.timeout) || areUntrusted(failures)) {
			return unavailable(c.endpoints, failures)
		}
		select {
		case <-ctx.Done():
			return errInterrupted
		case <-time.After(retryPause):
		}
	}
}

func (c *client) attempt(ctx context.Context, endpoint string, r request, deadline time.Time, result any) error {
	query, limit := url.Values{}, responseLimit
	maps.Copy(query, r.query)
	if r.waits {
		wait := min(max(time.Until(deadline).Round(time.Second), time.Second), maxWait)
		query.Set("wait", fmt.Sprintf("%.0fs", wait.Seconds()))
		limit += wait
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	outgoing, err := r.encode(ctx, endpoint+"/v1/"+r.path+"?"+query.Encode())
	if err != nil {
		return err
	}
	outgoing.Header.Set("Authorization", "Bearer "+c.token)
	response, err := c.http.Do(outgoing)
	if err != nil {
		return connectionError{errors.Unwrap(err)}
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	switch {
	case err != nil:
		return connectionError{err}
	case response.StatusCode != http.StatusOK:
		return decodeError(response.StatusCode, body)
	case result == nil:
		return nil
	}
	if err := json.Unmarshal(body, result); err != nil {
		return fmt.Errorf("cannot decode the response of %s: %w", endpoint, err)
	}
	return nil
}

func (r request) encode(ctx context.Context, address string) (*http.Request, error) {
	header := http.Header{"User-Agent": {"terraform-provider-muster"}}
	var content []byte
	switch body := r.body.(type) {
	case nil:
	case string:
		content = []byte(body)
		header.Set("Content-Type", "application/octet-stream")
	default:
		var err error
		if content, err = json.Marshal(body); err != nil {
			return nil, err
		}
		header.Set("Content-Type", "application/json")
	}
	if r.key != "" {
		header.Set("Idempotency-Key", r.key)
	}
	outgoing, err := http.NewRequestWithContext(ctx, r.method, address, bytes.NewReader(content))
	if err != nil {
		return nil, err
	}
	outgoing.Header = header
	return outgoing, nil
}
