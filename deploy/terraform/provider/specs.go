package main

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/BurntSushi/toml"
	"go.yaml.in/yaml/v3"
)

// isShown tells whether a description of drift may quote a value. Any text, and any value in a task, may come from a sensitive
// variable, and the attribute is printed in every plan.
func isShown(key, value string) bool {
	_, err := strconv.Atoi(value)
	return !strings.Contains(key, ".") && (err == nil || value == "true" || value == "false")
}

// specs holds the values of a service file as JSON, by service name and dotted key. It serves only to compare files.
// Muster alone knows which keys exist and which values are valid.
type specs map[string]map[string]string

// parseSpecs reads a file in JSON, TOML or YAML.
func parseSpecs(content string) (specs, error) {
	var file struct{ Service []map[string]any }
	text := []byte(strings.TrimPrefix(content, "\ufeff"))
	if json.Unmarshal(text, &file) != nil {
		if tomlErr := toml.Unmarshal(text, &file); tomlErr != nil {
			if yamlErr := yaml.Unmarshal(text, &file); yamlErr != nil {
				return nil, fmt.Errorf("the service file is neither TOML nor YAML:\n%s", indent([]string{tomlErr.Error(), yamlErr.Error()}))
			}
		}
	}
	result := specs{}
	for _, service := range file.Service {
		// The detour through JSON gives the values of all three parsers the same types.
		var tree any
		encoded, err := json.Marshal(service)
		if err == nil {
			err = json.Unmarshal(encoded, &tree)
		}
		if err != nil {
			return nil, fmt.Errorf("cannot read the spec of service %v: %w", service["name"], err)
		}
		nameOnlyTask(tree)
		values := map[string]string{}
		flatten("", tree, values)
		result[fmt.Sprint(service["name"])] = values
	}
	return result, nil
}

// nameOnlyTask gives the only task of a service its default name, so that its keys match those of the stored spec.
func nameOnlyTask(service any) {
	table, _ := service.(map[string]any)
	tasks, _ := table["task"].([]any)
	if len(tasks) != 1 {
		return
	}
	task, ok := tasks[0].(map[string]any)
	if !ok || task["name"] != nil {
		return
	}
	task["name"] = "main"
	if task["postgres"] != nil || task["redis"] != nil || task["valkey"] != nil || task["mariadb"] != nil {
		task["name"] = "server"
	}
}

// flatten adds the leaves of a tree to values. Entries with a name, such as tasks, have it in their keys; the key of their list
// has the order.
func flatten(key string, tree any, values map[string]string) {
	switch node := tree.(type) {
	case map[string]any:
		for name, child := range node {
			flatten(strings.TrimPrefix(key+"."+name, "."), child, values)
		}
		if len(node) > 0 {
			return
		}
	case []any:
		order := slices.Clone(node)
		for index, child := range node {
			if entry, ok := child.(map[string]any); ok && entry["name"] != nil {
				order[index] = entry["name"]
				flatten(fmt.Sprint(key, ".", entry["name"]), entry, values)
			}
		}
		tree = order
	}
	var encoded strings.Builder
	encoder := json.NewEncoder(&encoded)
	encoder.SetEscapeHTML(false)
	// The value was decoded from JSON, so encoding it cannot fail.
	_ = encoder.Encode(tree)
	values[key] = strings.TrimSpace(encoded.String())
}

func (s specs) encode() []byte {
	// Maps of strings can always be encoded, and their keys are sorted.
	encoded, _ := json.Marshal(s)
	return encoded
}

func (s specs) digest() string {
	return fmt.Sprintf("%.8x", sha256.Sum256(s.encode()))
}

func (s specs) names() []string {
	return union(slices.Collect(maps.Keys(s)), nil)
}

// changedKeys returns the sorted keys whose values differ in two specs.
func changedKeys(before, after map[string]string) []string {
	keys := union(slices.Collect(maps.Keys(before)), slices.Collect(maps.Keys(after)))
	return slices.DeleteFunc(keys, func(key string) bool { return before[key] == after[key] })
}

// describeDrift returns a line for each difference between the specs after the last apply and the current ones.
func describeDrift(applied, current specs) []string {
	lines := []string{}
	for _, name := range applied.names() {
		if current[name] == nil {
			lines = append(lines, name+" was removed")
			continue
		}
		for _, key := range changedKeys(applied[name], current[name]) {
			line := fmt.Sprintf("%s: %s was changed", name, key)
			if value := current[name][key]; isShown(key, value) {
				line += " to " + value
			}
			lines = append(lines, line)
		}
	}
	return lines
}
