package holdfast

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func TestADenialOfAProxyIsFinal(t *testing.T) {
	for code, reason := range map[int]pb.Reason{
		http.StatusUnauthorized: pb.Reason_REASON_UNAUTHENTICATED,
		http.StatusForbidden:    pb.Reason_REASON_PERMISSION_DENIED,
	} {
		proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "denied", code)
		}))
		proxy.Config.Protocols = new(http.Protocols)
		proxy.Config.Protocols.SetUnencryptedHTTP2(true)
		proxy.Start()
		t.Cleanup(proxy.Close)
		client, err := Connect(Config{Endpoints: proxy.Listener.Addr().String()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(client.Close)

		_, err = client.Put(t.Context(), "k", nil)
		if failure, ok := errors.AsType[*Error](err); !ok || failure.Reason != reason {
			t.Errorf("after HTTP status %d: got %v, want %v", code, err, reason)
		}
	}
}
