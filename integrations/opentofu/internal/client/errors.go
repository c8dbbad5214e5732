package client

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
)

const (
	// CodeStale refuses a change, or fails its task, because of IfMatch.
	CodeStale = "api.stale_etag"
	// CodeCutOff fails a task whose node stopped while it ran.
	CodeCutOff = "task.cut_off"
	// CodeHostLacks says that a host lacks a requirement, or that one which is needed does not respond.
	CodeHostLacks = "vm.unavailable"

	codeInProgress = "api.idempotency_in_progress"
	codeWithheld   = "api.idempotency_withheld"
)

// Error is a node's problem document, a task's error, or the reason why there is neither.
type Error struct {
	// Status is that of HTTP; zero without a response, and for a task.
	Status int    `json:"-"`
	Code   string `json:"code"`
	// Detail says what has failed, and why.
	Detail  string `json:"detail"`
	Remedy  string `json:"remedy"`
	Node    string `json:"node"`
	Missing string `json:"missing"`
	Outcome string `json:"outcome"`
	Request string `json:"instance"`
	Faults  []struct {
		Where   string `json:"where"`
		Message string `json:"message"`
	} `json:"errors"`
	// Elsewhere says where a missing VM is, unless it was deleted.
	Elsewhere struct {
		Kind    string `json:"kind"`
		Site    string `json:"site"`
		Project string `json:"project"`
	} `json:"elsewhere"`
	// Task is the id of the task that has failed, or that could not be followed to its end.
	Task string `json:"-"`
	// InDoubt says that the change may have been made, or may still be.
	InDoubt bool `json:"-"`

	verdict    verdict
	retryAfter time.Duration
	onNode     bool
	cause      error
}

func (e *Error) Error() string { return e.Detail }

// Unwrap returns the context's error, if that has ended the call.
func (e *Error) Unwrap() error { return e.cause }

func asError(err error) *Error {
	if failure, ok := errors.AsType[*Error](err); ok {
		return failure
	}
	return &Error{}
}

// IsMissing says whether the cluster has confirmed that a thing of one of these kinds does not
// exist. Nothing else may drop a resource from the state.
func IsMissing(err error, kind string, others ...string) bool {
	failure := asError(err)
	return failure.Status == http.StatusNotFound && !failure.onNode && failure.Missing != "" &&
		(failure.Missing == kind || slices.Contains(others, failure.Missing))
}

// HasCode says whether a node has refused the call, or its task has failed, with that code.
func HasCode(err error, code string) bool { return asError(err).Code == code }

// IsInDoubt says whether the change may have been made in spite of the error.
func IsInDoubt(err error) bool { return asError(err).InDoubt }

// IsUnavailable says whether the error is one of a node that is down, or of a missing quorum.
func IsUnavailable(err error) bool {
	verdict := asError(err).verdict
	return verdict == unreachable || verdict == unavailable
}

// rejects says whether the node has refused the request for that parameter.
func rejects(err error, parameter string) bool {
	for _, fault := range asError(err).Faults {
		if fault.Where == parameter || fault.Where == "query."+parameter {
			return true
		}
	}
	return false
}

// Diagnostic reports an error under a summary such as "Cannot create VM web".
func Diagnostic(summary string, err error) diag.Diagnostic {
	failure := asError(err)
	paragraphs := []string{err.Error()}
	for _, fault := range failure.Faults {
		if !strings.Contains(failure.Detail, fault.Message) {
			paragraphs[0] += "\n- " + fault.Where + ": " + fault.Message
		}
	}
	if failure.InDoubt {
		paragraphs = append(paragraphs, "The change may have been made all the same. Check that before you apply again, and import what it has created.")
	}
	if failure.Remedy != "" {
		paragraphs = append(paragraphs, "What to do: "+failure.Remedy)
	}
	var facts []string
	for _, fact := range [][2]string{{"code", failure.Code}, {"node", failure.Node}, {"task", failure.Task}, {"request", failure.Request}} {
		if fact[1] != "" {
			facts = append(facts, fact[0]+" "+fact[1])
		}
	}
	if len(facts) > 0 {
		paragraphs = append(paragraphs, "("+strings.Join(facts, ", ")+")")
	}
	return diag.NewErrorDiagnostic(summary, strings.Join(paragraphs, "\n\n"))
}
