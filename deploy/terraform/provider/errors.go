package main

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// The codes of docs/errors/README.md to which the provider reacts.
const (
	codeNoService     = "MU1004"
	codeChanged       = "MU1021"
	codeNoSecret      = "MU1060"
	codeMissingSecret = "MU1061"
	codeSecretExists  = "MU1062"
	codeSecretInUse   = "MU1063"
	codeOutOfScope    = "MU1087"
)

var (
	errInterrupted  = errors.New("interrupted; a change that the cluster has accepted continues")
	errUnconfigured = errors.New("the configuration of the provider is not known yet; add depends_on, or create the cluster first with -target")
)

// apiError is an error response.
type apiError struct {
	Status  int    `json:"-"`
	Code    string `json:"code"`
	Message string `json:"message"`
	Hint    string `json:"hint"`
	// Outcome is empty unless a write may have been applied.
	Outcome string `json:"outcome"`
}

func (e *apiError) Error() string {
	text := e.Message
	if e.Code != "" {
		text = e.Code + ": " + text
	}
	return strings.TrimSpace(text + "\n\n" + e.Hint)
}

// connectionError means that no complete response has arrived.
type connectionError struct{ error }

func (e connectionError) Unwrap() error { return e.error }

func decodeError(status int, body []byte) error {
	var reply struct{ Error apiError }
	if json.Unmarshal(body, &reply) != nil || reply.Error.Code == "" {
		// A proxy's page is not shown, because it can quote the request.
		return &apiError{Status: status, Message: fmt.Sprintf("HTTP status %d without a Muster error; check the endpoints", status)}
	}
	reply.Error.Status = status
	return &reply.Error
}

func hasCode(err error, code string) bool {
	e, ok := errors.AsType[*apiError](err)
	return ok && e.Code == code
}

// isRefusal reports whether a write has certainly not been applied.
func isRefusal(err error) bool {
	e, ok := errors.AsType[*apiError](err)
	return ok && e.Status < http.StatusInternalServerError && e.Outcome == ""
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[*apiError](err)
	return ok && e.Code != "" && e.Status == http.StatusGatewayTimeout
}

// isTransient reports whether a later attempt or another agent may succeed.
func isTransient(err error) bool {
	if e, ok := errors.AsType[*apiError](err); ok {
		statuses := []int{http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusGatewayTimeout}
		return slices.Contains(statuses, e.Status) || e.Code == "" && e.Status == http.StatusBadGateway
	}
	_, ok := errors.AsType[connectionError](err)
	return ok
}

func hasTriedAll(failures map[string]error, endpoints []string) bool {
	return !slices.ContainsFunc(endpoints, func(endpoint string) bool { return failures[endpoint] == nil })
}

// areUntrusted reports whether every endpoint has an invalid certificate, which no retry would change.
func areUntrusted(failures map[string]error) bool {
	for _, err := range failures {
		if _, ok := errors.AsType[*tls.CertificateVerificationError](err); !ok {
			return false
		}
	}
	return true
}

// unavailable lists the last failure of each endpoint.
func unavailable(endpoints []string, failures map[string]error) error {
	var lines []string
	for _, endpoint := range endpoints {
		cause, _, _ := strings.Cut(failures[endpoint].Error(), "\n")
		lines = append(lines, endpoint+": "+cause)
	}
	remedy := "Check the endpoints and 'musterctl status', and try again."
	if areUntrusted(failures) {
		remedy = "Use the output of 'musterctl cert ca' as the CA certificate, and the nodes' names or addresses in the endpoints."
	}
	return fmt.Errorf("no agent completed the request:\n%s\n\n%s", indent(lines), remedy)
}

// indent formats lines so that Terraform does not wrap them.
func indent(lines []string) string {
	return "  " + strings.Join(lines, "\n  ")
}
