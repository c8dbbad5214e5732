// Package vms has the resource novacron_vm and the data source novacron_vms.
//
// A configuration, a plan and a state are all an object of plain values. Tables of fields say how
// each value is spelt; plan.go makes a plan from them, observe.go a state, and change.go the calls.
// judge.go sends the same calls as dry runs, and safeguards.go has the rules that no node knows.
package vms

import (
	"bytes"
	"encoding/json"
	"math/big"
	"reflect"
	"slices"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// object holds nil, unknown, string, int64, bool, []any and object.
type object = map[string]any

// unknown is a value that is known only after the apply.
var unknown any = struct{}{}

func isUnknown(value any) bool { return value == unknown }

func isKnown(value any) bool {
	switch value := value.(type) {
	case []any:
		return !slices.ContainsFunc(value, func(item any) bool { return !isKnown(item) })
	case object:
		for _, member := range value {
			if !isKnown(member) {
				return false
			}
		}
	}
	return !isUnknown(value)
}

func isSet(value any) bool { return value != nil && isKnown(value) }

func equal(a, b any) bool { return reflect.DeepEqual(a, b) }

// as returns the zero value for a null or unknown one.
func as[T any](value any) T {
	typed, _ := value.(T)
	return typed
}

func objects(value any) (all []object) {
	for _, item := range as[[]any](value) {
		all = append(all, as[object](item))
	}
	return all
}

func items[T any](values []T) []any {
	all := make([]any, len(values))
	for i, value := range values {
		all[i] = value
	}
	return all
}

func valueOr[T any](pointer *T, standard T) T {
	if pointer == nil {
		return standard
	}
	return *pointer
}

// toPlain reads a value of the schema's types, for which As cannot fail.
func toPlain(value tftypes.Value) any {
	switch {
	case !value.IsKnown():
		return unknown
	case value.IsNull():
		return nil
	}
	switch value.Type().(type) {
	case tftypes.List, tftypes.Set:
		var elements []tftypes.Value
		_ = value.As(&elements)
		all := make([]any, len(elements))
		for i, element := range elements {
			all[i] = toPlain(element)
		}
		return all
	case tftypes.Object, tftypes.Map:
		var members map[string]tftypes.Value
		_ = value.As(&members)
		all := object{}
		for name, member := range members {
			all[name] = toPlain(member)
		}
		return all
	}
	var text string
	var flag bool
	var number big.Float
	if value.As(&text) == nil {
		return text
	} else if value.As(&flag) == nil {
		return flag
	}
	_ = value.As(&number)
	whole, _ := number.Int64()
	return whole
}

func fromPlain(kind tftypes.Type, value any) tftypes.Value {
	if isUnknown(value) {
		return tftypes.NewValue(kind, tftypes.UnknownValue)
	} else if value == nil {
		return tftypes.NewValue(kind, nil)
	}
	elements := func(of tftypes.Type) tftypes.Value {
		all := []tftypes.Value{}
		for _, item := range as[[]any](value) {
			all = append(all, fromPlain(of, item))
		}
		return tftypes.NewValue(kind, all)
	}
	members := map[string]tftypes.Value{}
	switch kind := kind.(type) {
	case tftypes.List:
		return elements(kind.ElementType)
	case tftypes.Set:
		return elements(kind.ElementType)
	case tftypes.Map:
		for name, member := range as[object](value) {
			members[name] = fromPlain(kind.ElementType, member)
		}
	case tftypes.Object:
		for name, of := range kind.AttributeTypes {
			members[name] = fromPlain(of, as[object](value)[name])
		}
	default:
		return tftypes.NewValue(kind, value)
	}
	return tftypes.NewValue(kind, members)
}

// resolved returns the plan with the actual values in place of its unknown ones.
func resolved(planned, actual any) any {
	if isKnown(planned) {
		return planned
	}
	switch planned := planned.(type) {
	case []any:
		all, others := make([]any, len(planned)), as[[]any](actual)
		for i, item := range planned {
			var other any
			if i < len(others) {
				other = others[i]
			}
			all[i] = resolved(item, other)
		}
		return all
	case object:
		all := object{}
		for name, member := range planned {
			all[name] = resolved(member, as[object](actual)[name])
		}
		return all
	}
	return actual
}

// membersOf returns the members of a response by their names in the API.
func membersOf(response any) object {
	text, _ := json.Marshal(response) // It was decoded from JSON.
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var members object
	_ = decoder.Decode(&members)
	for name, member := range members {
		if number, ok := member.(json.Number); ok {
			members[name], _ = number.Int64()
		}
	}
	return members
}

// withMembers returns the parameters with these members of the body. It panics for one that the
// operation lacks, which is a fault of the tables.
func withMembers[P any](params P, members object) P {
	text, _ := json.Marshal(members)
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&params); err != nil {
		panic(err)
	}
	return params
}

// vmOf reads a configuration, plan or state. The framework passes a list without blocks as null.
func vmOf(value tftypes.Value) object {
	vm := as[object](toPlain(value))
	delete(vm, passwordName)
	for _, blocks := range []string{"disk", "nic"} {
		if vm != nil && vm[blocks] == nil {
			vm[blocks] = none
		}
	}
	return vm
}
