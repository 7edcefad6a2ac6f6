package main

import (
	"reflect"
	"strings"
	"testing"
)

const (
	inTOML = "[[service]]\nname = 'web'\ncount = 2\n[[service.task]]\nname = 'a'\ncontainer.image = 'app:1'\n[[service.task]]\nname = 'b'\n"
	inYAML = "service:\n- name: web\n  count: 2\n  task:\n  - {name: a, container: {image: 'app:1'}}\n  - name: b\n"
	inJSON = `{"service": [{"name": "web", "count": 2, "task": [{"name": "a", "container": {"image": "app:1"}}, {"name": "b"}]}]}`
)

func TestAllSyntaxesGiveTheSameValues(t *testing.T) {
	want := specs{"web": {
		"name": `"web"`, "count": "2", "task": `["a","b"]`,
		"task.a.name": `"a"`, "task.a.container.image": `"app:1"`, "task.b.name": `"b"`,
	}}
	for _, file := range []string{inTOML, inYAML, inJSON} {
		if got, err := parseSpecs(file); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v, %v", file, got, err)
		}
	}
}

func TestAScopedTokenDoesNotSkipAChangeThatItCannotMake(t *testing.T) {
	for _, change := range []struct{ file, export, refused string }{
		{inTOML + "user = 'root'", inJSON, "web: task.b.user"},
		{strings.Replace(inTOML, "count = 2", "", 1), inJSON, "web: count"},
		{strings.Replace(inTOML, "web", "www", 1), inJSON, "www: creation or removal"},
		{inTOML, strings.Replace(inJSON, `"count"`, `"priority": 1, "count"`, 1), "web: priority"},
	} {
		applied, _ := parseSpecs(inJSON)
		current, _ := parseSpecs(change.export)
		if _, err := scopedWrites(inTOML, change.file, applied, current); err == nil || !strings.Contains(err.Error(), change.refused) {
			t.Errorf("%s: %v", change.refused, err)
		}
	}
}
