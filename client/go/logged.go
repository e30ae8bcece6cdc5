package holdfast

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// This file writes the texts for logs and for the errors of a Cache, which programs log. They have no key, no device's
// name and no value.

const loggedHashBytes = 4

// quoted matches how a node cites a key or a name, even if the end is cut off. An apostrophe in a word is no quote.
var quoted = regexp.MustCompile(`(^|\W)b?(?:'(?:[^'\\]|\\.)*'?|"(?:[^"\\]|\\.)*"?)`)

// loggedKey names a stored key as all other languages do, such as user/#27a51f82.
func loggedKey(prefix, key string) string {
	digest := sha256.Sum256([]byte(key))
	var text strings.Builder
	for character := range strings.SplitSeq(prefix, "") {
		if character != `"` && character != `\` {
			character = strings.Trim(strconv.Quote(character), `"`)
		}
		text.WriteString(character)
	}
	return fmt.Sprintf("%s#%x", text.String(), digest[:loggedHashBytes])
}

// withoutQuotes removes what a node's message cites.
func withoutQuotes(message string) string { return quoted.ReplaceAllString(message, "$1(hidden)") }

// concealed returns a copy whose message may be logged. Details still has the node's own. The error may be nil.
func (e *Error) concealed() *Error {
	if e == nil {
		return nil
	}
	changed := *e
	switch e.Reason {
	case pb.Reason_REASON_UNKNOWN_NAMESPACE: // It cites only the namespace.
	case pb.Reason_REASON_NOT_STORED: // A database may cite the row in any way.
		changed.Message = "write-behind has not stored the key's change: see Details"
	default:
		changed.Message = withoutQuotes(e.Message)
	}
	return &changed
}

// codecErrorText names only types, because parsers and the methods of a value cite its contents.
func codecErrorText(err error) string {
	if failure, ok := errors.AsType[*json.MarshalerError](err); ok {
		return fmt.Sprintf("the marshalling of %v has failed with a %T", failure.Type, failure.Err)
	}
	if failure, ok := errors.AsType[*json.UnsupportedTypeError](err); ok {
		return fmt.Sprintf("JSON has no form for %v", failure.Type)
	}
	if failure, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Sprintf("the JSON does not fit %v", failure.Type)
	}
	if err == errLacking {
		return err.Error()
	}
	return fmt.Sprintf("an error of the type %T", err)
}

// conditionPath returns the start of a search's condition, without the value to which it compares.
func conditionPath(condition string) string {
	condition = strings.TrimSpace(condition)
	if end := strings.IndexAny(condition, " \t=!<>~^"); end >= 0 {
		return condition[:end]
	}
	return condition
}
