package controlplane

// This file compares objects with those of the clean runs. What differs between these does not count.

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// The output shows so many characters of a value.
const valueMax = 120

// symptoms has the text of each difference. Its key is the same in each run with that difference.
type symptoms map[string]string

// compare returns how a snapshot differs from those of the clean runs after the same step.
func compare(clean []snapshot, got snapshot) symptoms {
	all := mergeRandomNames(clean, got)
	clean, got = all[:len(clean)], all[len(clean)]
	found := symptoms{}
	for _, id := range keysOf(clean[0], got) {
		name := id.kind + " " + id.name
		var expected []fields
		for _, one := range clean {
			expected = append(expected, one[id])
		}
		count, wanted := len(got[id][""]), len(expected[0][""])
		switch isFixed, _ := agreement(expected, ""); {
		case !isFixed:
		case count == wanted:
			compareFields(name, strings.Contains(id.kind, "Secret"), expected, got[id], found)
		case count == 0:
			found[name] = name + " is missing"
		case wanted == 0:
			found[name] = name + " exists, but not after a clean run"
		case count > wanted:
			found[name] = fmt.Sprintf("%s was created twice: there are %d, and %d after a clean run", name, count, wanted)
		default:
			found[name] = fmt.Sprintf("%s is missing: there are %d, and %d after a clean run", name, count, wanted)
		}
	}
	return found
}

func compareFields(name string, isSecret bool, expected []fields, got fields, found symptoms) {
	// A path that only some clean runs have can contain a random key, so new paths beside it do not count.
	var open []string
	for _, path := range keysOf(expected...) {
		if hasCount, _ := agreement(expected, path); !hasCount {
			open = append(open, parentOf(path))
		}
	}
	for _, path := range keysOf(expected[0], got) {
		hasCount, hasValues := agreement(expected, path)
		wanted := expected[0][path]
		isEqual := len(got[path]) == len(wanted) && (!hasValues || slices.Equal(got[path], wanted))
		if !hasCount || isEqual || len(wanted) == 0 && slices.Contains(open, parentOf(path)) {
			continue
		}
		found[name+" "+path] = fmt.Sprintf("%s %s is %s, and %s after a clean run", name, path, show(got[path], isSecret), show(wanted, isSecret))
	}
}

// agreement says whether all clean runs have the same number of values at a path, and the same values.
func agreement(expected []fields, path string) (hasCount, hasValues bool) {
	hasCount, hasValues = true, true
	for _, one := range expected {
		hasCount = hasCount && len(one[path]) == len(expected[0][path])
		hasValues = hasValues && slices.Equal(one[path], expected[0][path])
	}
	return hasCount, hasValues
}

// parentOf returns the path of the innermost list, or else of the map that has the field.
func parentOf(path string) string {
	if at := strings.LastIndex(path, "["); at >= 0 {
		return path[:at]
	}
	// The keys of these can have dots.
	for _, parent := range []string{".metadata.labels", ".metadata.annotations", ".data"} {
		if isAtOrBelow(path, parent) {
			return parent
		}
	}
	return path[:max(0, strings.LastIndex(path, "."))]
}

// mergeRandomNames returns all snapshots, with got as the last. If a kind has names that only some clean runs
// have, all its objects with such or new names get the name "*".
func mergeRandomNames(clean []snapshot, got snapshot) (merged []snapshot) {
	isStable, hasRandomNames := map[identity]bool{}, map[string]bool{}
	for _, id := range keysOf(clean...) {
		isStable[id] = !slices.ContainsFunc(clean, func(one snapshot) bool { return one[id] == nil })
		hasRandomNames[id.kind] = hasRandomNames[id.kind] || !isStable[id]
	}
	for _, one := range append(slices.Clone(clean), got) {
		renamed := snapshot{}
		for id, values := range one {
			if hasRandomNames[id.kind] && !isStable[id] {
				id.name = "*"
			}
			renamed.add(id, values)
		}
		merged = append(merged, renamed)
	}
	return merged
}

// keysOf returns each key of the maps once.
func keysOf[M ~map[K]V, K comparable, V any](all ...M) []K {
	union := M{}
	for _, one := range all {
		maps.Copy(union, one)
	}
	return slices.Collect(maps.Keys(union))
}

func show(values []string, isSecret bool) string {
	switch text := []rune(strings.Join(values, ", ")); {
	case len(values) == 0:
		return "missing"
	case isSecret:
		return "(hidden)"
	case len(text) > valueMax:
		return string(text[:valueMax]) + "…"
	default:
		return string(text)
	}
}
