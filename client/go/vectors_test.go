package holdfast

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// vectors are shared by the clients of all languages.
type vectors struct {
	Places []struct {
		Parts                uint32
		Separator, Key, Hash string
	}
	Endpoints []struct {
		Text      string
		Addresses []string
		TLS       bool
	}
	RefusedEndpoints []string `json:"refused_endpoints"`
	Following        []struct {
		Name, Own, Follow  string
		Endpoints, Learned []string
		SilentS            time.Duration `json:"silent_s"`
	}
	Names []struct {
		Own       string
		Addresses []string
		CountsAs  string `json:"counts_as"`
	}
}

func readVectors(t *testing.T) (all vectors) {
	content, err := os.ReadFile("../vectors.json")
	if errors.Is(err, fs.ErrNotExist) {
		t.Skip("the vectors are only in the repository")
	}
	if err := json.Unmarshal(content, &all); err != nil {
		t.Fatal(err)
	}
	return all
}

func TestPlacesMatchTheVectors(t *testing.T) {
	for _, vector := range readVectors(t).Places {
		shards := newShardMap("n")
		shards.units = &pb.Units{Parts: vector.Parts, Separator: []byte(vector.Separator)}
		want := "n\x00" + string(must(hex.DecodeString(vector.Hash))) + vector.Key
		equal(t, "the position of "+vector.Key, string(shards.position([]byte(vector.Key))), want)
	}
}

func TestEndpointsMatchTheVectors(t *testing.T) {
	all := readVectors(t)
	for _, vector := range all.Endpoints {
		endpoints, demandsTLS, err := parseEndpoints(vector.Text)
		equal(t, "the error of "+vector.Text, err, nil)
		equal(t, "TLS of "+vector.Text, demandsTLS, vector.TLS)
		equal(t, "the length of "+vector.Text, len(endpoints), len(vector.Addresses))
		for i, want := range vector.Addresses {
			equal(t, "the address", endpoints[i].address, want)
		}
	}
	for _, text := range all.RefusedEndpoints {
		if _, _, err := parseEndpoints(text); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q gives the error %v", text, err)
		}
	}
}

// parseOrigin reads NAME/INCARNATION. Any other text is the zero value.
func parseOrigin(text string) origin {
	name, incarnation, isCluster := strings.Cut(text, "/")
	if !isCluster {
		return origin{}
	}
	return origin{cluster: name, incarnation: must(strconv.ParseUint(incarnation, 10, 64))}
}

func parseOrigins(own string, texts []string) (found []origin) {
	for _, text := range texts {
		found = append(found, parseOrigin(strings.ReplaceAll(text, "untried", own)))
	}
	return found
}

func TestFollowingMatchesTheVectors(t *testing.T) {
	all := readVectors(t)
	for _, vector := range all.Following {
		endpoints, learned := parseOrigins(vector.Own, vector.Endpoints), parseOrigins(vector.Own, vector.Learned)
		followed := clusterToFollow(parseOrigin(vector.Own), endpoints, learned, vector.SilentS*time.Second)
		equal(t, "the cluster to follow when "+vector.Name, followed, parseOrigin(vector.Follow))
	}
	for _, vector := range all.Names {
		found := clusterOfName(parseOrigin(vector.Own), parseOrigins(vector.Own, vector.Addresses))
		equal(t, "the cluster of "+strings.Join(vector.Addresses, ", "), found, parseOrigin(vector.CountsAs))
	}
}
