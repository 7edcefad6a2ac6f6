package main

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// clientOf returns a client whose endpoints are these handlers.
func clientOf(t *testing.T, handlers ...http.HandlerFunc) *client {
	t.Helper()
	var endpoints []string
	var ca []byte
	for _, handler := range handlers {
		server := httptest.NewUnstartedServer(handler)
		server.EnableHTTP2 = true
		server.StartTLS()
		t.Cleanup(server.Close)
		endpoints = append(endpoints, server.URL)
		ca = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	}
	c, err := newClient(endpoints, ca, "token", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func failing(status int, code string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, `{"error": {"code": "`+code+`", "message": "cause", "hint": null}}`)
	}
}

func TestEveryAttemptOfAWriteHasTheSameKeyAndBody(t *testing.T) {
	seen := make(chan string, 10)
	recording := func(next http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			seen <- r.Header.Get("Idempotency-Key") + " " + string(body)
			next(w, r)
		}
	}
	c := clientOf(t,
		recording(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }),
		recording(failing(http.StatusServiceUnavailable, "MU2001")),
		recording(func(http.ResponseWriter, *http.Request) {}),
	)
	change := write(http.MethodPost, "apply", nil, "file")
	if err := errors.Join(c.do(t.Context(), change, nil), c.do(t.Context(), change.waiting(), nil)); err != nil {
		t.Fatal(err)
	}
	// The second call goes straight to the agent that responded.
	if len(seen) != 4 || len(change.key) < 16 {
		t.Fatalf("%d attempts with the key %q", len(seen), change.key)
	}
	for range 4 {
		if got := <-seen; got != change.key+" file" {
			t.Errorf("an attempt sent %q", got)
		}
	}
}

func TestARefusalIsNotRepeated(t *testing.T) {
	c := clientOf(t, failing(http.StatusPreconditionFailed, codeChanged), func(http.ResponseWriter, *http.Request) {
		t.Error("the request was repeated")
	})
	if err := c.do(t.Context(), write(http.MethodPost, "apply", nil, "file"), nil); !hasCode(err, codeChanged) || !isRefusal(err) {
		t.Fatal(err)
	}
}

func TestAConditionalWriteIsRepeatedOnlyWhileTheSpecIsUnchanged(t *testing.T) {
	var revision atomic.Int64
	conditions := make(chan string, maxConflicts)
	c := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Query().Has("dry_run"):
			fmt.Fprintf(w, `{"revision": %d}`, revision.Add(1))
		case r.URL.Path == "/v1/services":
			io.WriteString(w, `{"services": [{"name": "web"}]}`)
		case r.URL.Path == "/v1/export":
			// The spec changes at revision 3.
			fmt.Fprintf(w, `{"service": [{"name": "web", "count": %d}]}`, revision.Load()/3)
		default:
			conditions <- r.URL.Query().Get("if_revision")
			failing(http.StatusPreconditionFailed, codeChanged)(w, r)
		}
	})
	expected := specs{"web": {"name": `"web"`, "count": "0"}}
	sent, err := c.doIfUnchanged(t.Context(), write(http.MethodDelete, "services/web", nil, nil), expected.names(), expected, nil)
	if sent != nil || !errors.Is(err, errChangedSincePlan) || len(conditions) != 2 || <-conditions+<-conditions != "12" {
		t.Fatal(sent, err)
	}
}

func TestRetriesEndWithTheCauseOfEachEndpoint(t *testing.T) {
	c := clientOf(t, failing(http.StatusServiceUnavailable, "MU2002"), failing(http.StatusTooManyRequests, "MU2037"))
	c.retryPeriod = retryPause
	err := c.do(t.Context(), write(http.MethodPost, "apply", nil, "file").waiting(), nil)
	if err == nil || isRefusal(err) || !strings.Contains(err.Error(), "MU2002") || !strings.Contains(err.Error(), "MU2037") {
		t.Fatal(err)
	}
}

func TestCancellationEndsARequestThatHangs(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	c := clientOf(t, func(_ http.ResponseWriter, r *http.Request) {
		cancel()
		<-r.Context().Done()
	})
	if err := c.get(ctx, "services", nil, nil); !errors.Is(err, errInterrupted) || isRefusal(err) {
		t.Fatal(err)
	}
}

func TestTheTokenIsNotSentWithoutTLSOrToARedirect(t *testing.T) {
	c := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/other" {
			t.Error("the redirect was followed")
		}
		http.Redirect(w, r, "/other", http.StatusTemporaryRedirect)
	})
	if err := c.get(t.Context(), "services", nil, nil); err == nil {
		t.Error("a redirect counts as success")
	}
	if _, err := newClient([]string{"http://127.0.0.1:7420"}, nil, "token", time.Minute); err == nil || !strings.Contains(err.Error(), "https://") {
		t.Error(err)
	}
}
