package main

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
)

// serviceStatus has the fields of the API's type Service that the provider uses.
type serviceStatus struct {
	Name, Mode, State string
	Running           int
	Autoscaling       *struct{}
	Rollout           struct{ State string } `json:"rollout_status"`
}

// isInUse reports whether removing the service would interrupt it, or require a database to be adopted again.
func (s serviceStatus) isInUse() bool {
	return s.Running > 0 || s.Mode == "promotable"
}

// dryRun has the fields of the API's type Plan that the provider uses.
type dryRun struct {
	Changes  bool
	Summary  string
	Warnings []string
	Items    []struct{ Service, Instance string }
	Drift    []struct {
		Kind, Service, Message string
		UndoneByApply          bool `json:"undone_by_apply"`
	}
}

// outcome is the part that the responses to all writes have in common.
type outcome struct {
	Revision int64
	Warnings []string
}

func servicePath(name string) string {
	return "services/" + url.PathEscape(name)
}

// statuses returns those of the named services that exist, as of one revision.
func (c *client) statuses(ctx context.Context, names []string) ([]serviceStatus, error) {
	var list struct{ Services []serviceStatus }
	err := c.get(ctx, "services", nil, &list)
	return slices.DeleteFunc(list.Services, func(s serviceStatus) bool { return !slices.Contains(names, s.Name) }), err
}

// export returns the specs of services as a service file.
func (c *client) export(ctx context.Context, names []string) (string, error) {
	// Without names, the API would return all services.
	if len(names) == 0 {
		return "{}", nil
	}
	var file json.RawMessage
	err := c.get(ctx, "export", url.Values{"service": names}, &file)
	return string(file), err
}

// observation is the current state of those of a file's services that exist.
type observation struct {
	statuses []serviceStatus
	// exported is a service file with their specs.
	exported string
	// specs omits the counts of autoscaled services, which apply does not change.
	specs specs
}

func (c *client) observe(ctx context.Context, names []string) (seen observation, err error) {
	if seen.statuses, err = c.statuses(ctx, names); err != nil {
		return seen, err
	}
	// A scoped token lists only its own services. The others must not be taken for removed.
	for _, name := range without(names, namesOf(seen.statuses)) {
		if err := c.get(ctx, servicePath(name), nil, nil); err != nil && !hasCode(err, codeNoService) {
			return seen, err
		}
	}
	if seen.exported, err = c.export(ctx, namesOf(seen.statuses)); err != nil {
		return seen, err
	}
	seen.specs, err = parseSpecs(seen.exported)
	for _, status := range seen.statuses {
		if status.Autoscaling != nil {
			delete(seen.specs[status.Name], "count")
		}
	}
	return seen, err
}

// checkSpecs fails if one of the named services exists with a spec other than the expected one.
func (c *client) checkSpecs(ctx context.Context, names []string, expected specs) error {
	seen, err := c.observe(ctx, names)
	if err != nil {
		return err
	}
	for name, spec := range seen.specs {
		if !maps.Equal(spec, expected[name]) {
			return errChangedSincePlan
		}
	}
	return nil
}

// maxConflicts is the number of times that a write may be refused because of if_revision although no spec has changed.
const maxConflicts = 10

// doIfUnchanged sends a write on condition that the named services have the expected specs. Autoscaling and placement also violate
// if_revision, so it then compares the specs again. It returns the request that may have been applied, or nil.
func (c *client) doIfUnchanged(ctx context.Context, change request, names []string, expected specs, result any) (*request, error) {
	for conflicts := 1; ; conflicts++ {
		// Only a dry run tells a scoped token the cluster's revision.
		var plan outcome
		if err := c.do(ctx, change.dryRun(), &plan); err != nil {
			return nil, err
		}
		if err := c.checkSpecs(ctx, names, expected); err != nil {
			return nil, err
		}
		query := url.Values{"if_revision": {strconv.FormatInt(plan.Revision, 10)}}
		maps.Copy(query, change.query)
		// The cluster remembers a refusal, so each condition needs its own idempotency key.
		sent := write(change.method, change.path, query, change.body)
		err := c.do(ctx, sent, result)
		if !isRefusal(err) {
			return &sent, err
		}
		if !hasCode(err, codeChanged) || conflicts == maxConflicts {
			return nil, err
		}
	}
}

// plan validates a service file, and returns the effect of applying it.
func (c *client) plan(ctx context.Context, content string) (dryRun, error) {
	var plan dryRun
	err := c.do(ctx, request{method: http.MethodPost, path: "apply", query: url.Values{"dry_run": {"true"}}, body: content}, &plan)
	return plan, err
}

// services returns the sorted names of the services in the planned file.
func (p dryRun) services() []string {
	var names []string
	for _, item := range p.Items {
		if item.Instance == "" && item.Service != "" {
			names = append(names, item.Service)
		}
	}
	return union(names, nil)
}

func namesOf(statuses []serviceStatus) []string {
	names := []string{}
	for _, status := range statuses {
		names = append(names, status.Name)
	}
	return union(names, nil)
}

// union returns the names of both lists, sorted and without duplicates.
func union(a, b []string) []string {
	names := append(append([]string{}, a...), b...)
	slices.Sort(names)
	return slices.Compact(names)
}

// without returns the names that are not in excluded.
func without(names, excluded []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(excluded, name) })
}
