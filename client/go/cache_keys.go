package holdfast

import (
	"crypto/sha256"
	"fmt"
	"regexp"
)

// maxPrefixBytes is the start of a long key that is stored unchanged. A byte that UTF-8 lacks and a hash follow it.
const maxPrefixBytes = maxKeyBytes - 1 - 2*sha256.Size

var hexDigits = regexp.MustCompile(`^[0-9a-f]+$`)

// storedKey returns the key under which a value is cached. See docs/internals/formats.md#cached-values.
func storedKey(prefix, name string) (string, *Error) {
	key := prefix + name
	looksShortened := len(key) == maxKeyBytes && key[maxPrefixBytes] == 0xff && hexDigits.MatchString(key[maxPrefixBytes+1:])
	if len(key) <= maxKeyBytes && !looksShortened {
		return key, nil
	}
	if len(prefix) > maxPrefixBytes {
		return "", invalid("Prefix has %d bytes, but may have only %d before a long key", len(prefix), maxPrefixBytes)
	}
	return fmt.Sprintf("%s\xff%x", key[:maxPrefixBytes], sha256.Sum256([]byte(key))), nil
}
