package holdfast

// levelMin is the lowest feature level of a cluster that this package works with. It assumes all that this level offers.
const levelMin = 8

// cure says how an operator brings a cluster up to levelMin.
const cure = "upgrade its nodes to 0.7.0 and run `holdfast cluster upgrade --finalize`, " +
	"or stop all its nodes and then start them with this release"

// checkLevel returns an error if the feature level in the welcome from an address is below levelMin.
func checkLevel(address string, level uint32) *Error {
	if level >= levelMin {
		return nil
	}
	failure := invalid("the cluster at %s is too old for this client (feature level %d): %s", address, level, cure)
	failure.isTooOld = true
	return failure
}
