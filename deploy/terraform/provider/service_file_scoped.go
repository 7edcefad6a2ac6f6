package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

var imageKey = regexp.MustCompile(`^task\.([^.]+)\.container\.image$`)

// previewScoped plans for a scoped token, which cannot apply a file, but may be allowed to set images and counts.
func (r *serviceFile) previewScoped(ctx context.Context, state serviceFileModel, private privateState, content string) (preview, error) {
	seen, err := r.provider.client.observe(ctx, stringsOf(state.Services))
	if err != nil {
		return preview{}, err
	}
	for _, name := range seen.specs.names() {
		if slices.Contains(stringsOf(state.Drift), stoppedDrift(name)) {
			return preview{}, fmt.Errorf("a scoped token cannot start the stopped service %s; "+
				"run 'musterctl service start %[1]s', or use an operator's token that has no scope", name)
		}
	}
	writes, err := scopedWrites(state.Content.ValueString(), content, lastApplied(ctx, private), seen.specs)
	if imported, _ := private.GetKey(ctx, importedKey); err != nil && imported != nil {
		err = fmt.Errorf("%w\n\nIf that plan is empty, the file only spells these keys differently from the imported specs, which omit defaults. "+
			"Write them as 'musterctl service export %s' does", err, strings.Join(seen.specs.names(), " "))
	}
	if err != nil {
		return preview{}, err
	}
	for _, check := range writes {
		if err := r.provider.client.do(ctx, check.dryRun(), nil); err != nil {
			return preview{}, err
		}
	}
	return preview{dryRun: dryRun{Changes: len(writes) > 0}, names: stringsOf(state.Services), isScoped: true, scoped: writes}, nil
}

// scopedWrites returns the writes that carry out the changes from oldFile to newFile, and undo those from applied to current.
// It fails if any of these changes needs more than a scoped token can do.
func scopedWrites(oldFile, newFile string, applied, current specs) ([]request, error) {
	previous, err := parseSpecs(oldFile)
	if err != nil {
		return nil, err
	}
	wanted, err := parseSpecs(newFile)
	if err != nil {
		return nil, err
	}
	var writes []request
	var refused []string
	for _, name := range union(wanted.names(), current.names()) {
		if wanted[name] == nil || current[name] == nil {
			refused = append(refused, name+": creation or removal")
			continue
		}
		edited := changedKeys(previous[name], wanted[name])
		for _, key := range union(edited, changedKeys(applied[name], current[name])) {
			value := wanted[name][key]
			if task := imageKey.FindStringSubmatch(key); task != nil && value != "" {
				body := map[string]any{"task": task[1], "image": json.RawMessage(value)}
				writes = append(writes, write(http.MethodPost, servicePath(name)+"/image", nil, body))
			} else if key == "count" && value != "" && current[name][key] != "" {
				body := map[string]any{"count": json.RawMessage(value)}
				writes = append(writes, write(http.MethodPost, servicePath(name)+"/scale", nil, body))
			} else {
				refused = append(refused, name+": "+key)
			}
		}
	}
	if len(refused) > 0 {
		return nil, fmt.Errorf("a scoped token can change only images and counts, but the plan also needs:\n%s\n\n"+
			"Apply it with an operator's token that has no scope", indent(refused))
	}
	return writes, nil
}
