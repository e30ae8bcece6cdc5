package holdfast

import (
	"context"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const resolveInterval = 5 * time.Second

var endpointPattern = regexp.MustCompile(
	`^(?i:(?:http|grpc)(?P<tls>s?)://|dns:/*|ipv[46]:)?(?P<host>[\w.-]+|\[[\w:.%-]+\]):(?P<port>\d{1,5})/?$`)

// endpoint is an address to connect to.
type endpoint struct {
	address string // HOST:PORT
	name    string // HOST:PORT before it was resolved: what the node's certificate must have
}

// parseEndpoints reads a list of endpoints, and reports whether one of them asks for TLS.
func parseEndpoints(text string) (endpoints []endpoint, demandsTLS bool, err error) {
	for i, written := range strings.Fields(strings.ReplaceAll(text, ",", " ")) {
		match := endpointPattern.FindStringSubmatch(written)
		if match == nil { // The endpoint is not quoted, because it may hold a password.
			return nil, false, invalid("endpoint %d is not HOST:PORT, such as cache-1:7400 or [::1]:7400", i+1)
		}
		part := func(name string) string { return match[endpointPattern.SubexpIndex(name)] }
		port, err := strconv.ParseUint(part("port"), 10, 16)
		if err != nil || port == 0 {
			return nil, false, invalid("the port of endpoint %d must be between 1 and 65535", i+1)
		}
		address := part("host") + ":" + strconv.FormatUint(port, 10)
		endpoints = append(endpoints, endpoint{address: address, name: address})
		demandsTLS = demandsTLS || part("tls") != ""
	}
	if len(endpoints) == 0 {
		return nil, false, invalid("the list of endpoints is empty: give at least one HOST:PORT")
	}
	return endpoints, demandsTLS, nil
}

// resolveEndpoints keeps replacing each name that has several addresses by these addresses, until the context ends.
// Other names are looked up for each connection.
func resolveEndpoints(ctx context.Context, given []endpoint, update func([]endpoint)) {
	hosts := map[string][]string{}
	for {
		var resolved []endpoint
		for _, each := range given {
			host, port, _ := net.SplitHostPort(each.address)
			ips, err := net.DefaultResolver.LookupHost(ctx, host)
			switch {
			case len(ips) > 1:
				hosts[host] = slices.Sorted(slices.Values(ips))
			case err == nil || hosts[host] == nil: // Known addresses stay while DNS is down.
				hosts[host] = []string{host}
			}
			for _, ip := range hosts[host] {
				resolved = append(resolved, endpoint{address: net.JoinHostPort(ip, port), name: each.name})
			}
		}
		update(resolved)
		if !sleep(ctx, resolveInterval) {
			return
		}
	}
}
