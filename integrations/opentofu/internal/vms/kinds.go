package vms

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/spelling"
)

const mib = 1 << 20

type shape int

const (
	textShape shape = iota
	numberShape
	flagShape
	listShape
	setShape
	mapShape
)

// kind says how the values of a field are written.
type kind struct {
	shape shape
	// parse turns what is written into what the API takes, and format does the reverse.
	parse  func(written any) (any, error)
	format func(actual any) any
	// means says whether one parsed value describes another. Nil: if they are equal.
	means func(project string, wanted, actual any) bool
}

func (k kind) read(written any) (any, error) {
	if k.parse == nil {
		return written, nil
	}
	return k.parse(written)
}

// value is for a request: nil if it is null, unknown or invalid.
func (k kind) value(written any) any {
	if isSet(written) {
		if parsed, err := k.read(written); err == nil {
			return parsed
		}
	}
	return nil
}

func (k kind) write(actual any) any {
	if k.format == nil || actual == nil {
		return actual
	}
	return k.format(actual)
}

func (k kind) matches(project string, wanted, actual any) bool {
	return equal(wanted, actual) || (k.means != nil && k.means(project, wanted, actual))
}

// same says whether two written values are spellings of one.
func (k kind) same(project string, wanted, actual any) bool {
	a, b := k.value(wanted), k.value(actual)
	return a != nil && b != nil && k.matches(project, a, b)
}

var (
	anyText = kind{}
	flag    = kind{shape: flagShape}
	labels  = kind{shape: mapShape, parse: func(written any) (any, error) {
		for name, value := range as[object](written) {
			if value == nil {
				return nil, fmt.Errorf("the label %s is null", name)
			}
		}
		return written, nil
	}}
)

func textKind(parse func(string) (string, error)) kind {
	return kind{parse: func(written any) (any, error) { return parse(as[string](written)) }}
}

func number(least, most int64) kind {
	return kind{shape: numberShape, parse: func(written any) (any, error) {
		if value := as[int64](written); value < least || value > most {
			return nil, fmt.Errorf("%d is not in the range %d to %d", value, least, most)
		}
		return written, nil
	}}
}

func text(most int) kind {
	return textKind(func(written string) (string, error) {
		if utf8.RuneCountInString(written) > most {
			return "", fmt.Errorf("it has more than %d characters", most)
		}
		return written, nil
	})
}

func lower(written string) string { return strings.ToLower(strings.TrimSpace(written)) }

func choice(choices ...string) kind {
	return textKind(func(written string) (string, error) {
		if !slices.Contains(choices, lower(written)) {
			return "", fmt.Errorf("%q is none of %s", written, strings.Join(choices, ", "))
		}
		return lower(written), nil
	})
}

// matching is text whose letter case counts.
func matching(pattern string) kind {
	compiled := regexp.MustCompile(pattern)
	return textKind(func(written string) (string, error) {
		if written = strings.TrimSpace(written); !compiled.MatchString(written) {
			return "", fmt.Errorf("%q does not match %s", written, pattern)
		}
		return written, nil
	})
}

// word is text that the nodes take in lower case.
func word(pattern string) kind {
	exact := matching(pattern)
	return kind{parse: func(written any) (any, error) { return exact.parse(lower(as[string](written))) }}
}

func (k kind) meaning(means func(project, wanted, actual string) bool) kind {
	k.means = func(project string, wanted, actual any) bool {
		return means(project, as[string](wanted), as[string](actual))
	}
	return k
}

func caseless(_, wanted, actual string) bool { return strings.EqualFold(wanted, actual) }

func sameName(name spelling.Name) func(project, wanted, actual string) bool {
	return func(project, wanted, actual string) bool {
		written := types.StringValue(wanted)
		return name.State(written, project, spelling.Full(project, actual)).Equal(written)
	}
}

// quantity is a number with a unit, which the nodes store after rounding it.
func quantity(q spelling.Quantity, round func(int64) int64) kind {
	return kind{
		parse: func(written any) (any, error) {
			text := types.StringValue(as[string](written))
			value := q.Value(text)
			if value == nil {
				var said validator.StringResponse
				q.ValidateString(context.Background(), validator.StringRequest{ConfigValue: text}, &said)
				return nil, errors.New(strings.TrimSuffix(said.Diagnostics[0].Detail(), "."))
			}
			return round(*value), nil
		},
		format: func(actual any) any { return q.State(types.StringNull(), as[int64](actual)).ValueString() },
	}
}

func exactly(value int64) int64 { return value }

var (
	memorySize  = quantity(spelling.Memory, func(size int64) int64 { return size / mib * mib })
	memoryLimit = quantity(spelling.Memory.OrZero("none", "off"), func(size int64) int64 { return size / mib * mib })
	diskSize    = quantity(spelling.DiskSize, func(size int64) int64 { return (size + mib - 1) / mib * mib })
	bandwidth   = quantity(spelling.Size.OrZero("0", "none", "off"), exactly)
	bitRate     = quantity(spelling.BitRate.OrZero("0", "none", "off"), exactly)
	interval    = quantity(spelling.Duration.OrZero("off", "none"), exactly)

	vmName      = matching(fullNamePattern).meaning(sameName(spelling.InProject))
	networkName = matching(fullNamePattern).meaning(sameName(spelling.Shared))
	plainName   = matching(`^\S+$`).meaning(caseless)
	diskName    = matching(`^[A-Za-z0-9][A-Za-z0-9-]{0,19}$`).meaning(caseless)
	poolName    = matching(`^[A-Za-z0-9._-]+$`).meaning(caseless)
)

func listOf(item kind, most int) kind {
	return kind{
		shape: listShape,
		parse: func(written any) (any, error) {
			all := []any{}
			for _, one := range as[[]any](written) {
				if one == nil {
					return nil, errors.New("an item is null")
				}
				parsed, err := item.read(one)
				if err != nil {
					return nil, err
				}
				all = append(all, parsed)
			}
			if len(all) > most {
				return nil, fmt.Errorf("it has more than %d items", most)
			}
			return all, nil
		},
		format: func(actual any) any {
			all := []any{}
			for _, one := range as[[]any](actual) {
				all = append(all, item.write(one))
			}
			return all
		},
		means: func(project string, wanted, actual any) bool {
			return slices.EqualFunc(as[[]any](wanted), as[[]any](actual), func(a, b any) bool { return item.matches(project, a, b) })
		},
	}
}

func setOf(item kind, most int) kind {
	set := listOf(item, most)
	set.shape = setShape
	set.means = func(project string, wanted, actual any) bool {
		matches := func(a, b any) bool { return item.matches(project, a, b) }
		return covers(as[[]any](wanted), as[[]any](actual), matches) &&
			covers(as[[]any](actual), as[[]any](wanted), func(a, b any) bool { return matches(b, a) })
	}
	return set
}

// covers says whether each of some has a match among the others.
func covers(some, others []any, matches func(one, other any) bool) bool {
	return !slices.ContainsFunc(some, func(one any) bool {
		return !slices.ContainsFunc(others, func(other any) bool { return matches(one, other) })
	})
}
