package holdfast

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"google.golang.org/grpc/metadata"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func takingTraces(n *fakeNode) { n.welcome.TakesTraces = true }

func TestAMissHasSpansAndMetricsAndItsGetStaysOnTheStream(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		spans, reader := tracetest.NewSpanRecorder(), metric.NewManualReader()
		cluster.config.TracerProvider = trace.NewTracerProvider(trace.WithSpanProcessor(spans))
		cluster.config.MeterProvider = metric.NewMeterProvider(metric.WithReader(reader))
		cluster.change(takingTraces)
		cache := newTestCache(cluster.connect(1), false)
		read, get := start(func() (int, error) { return cache.GetOrLoad(t.Context(), "k", loadOne) }), cluster.next()
		get.answer(&pb.Answers{}, &pb.Result{})
		cluster.next().grantTicket()
		cluster.next().reply(&pb.FillResponse{Stored: true})
		read.succeeds(t)

		var names []string
		for _, span := range spans.Ended() {
			names = append(names, span.Name())
		}
		equal(t, "the spans", fmt.Sprint(names), "[holdfast.get holdfast.load holdfast.loader holdfast.fill holdfast.get_or_load]")
		parent := fmt.Sprintf("00-%s-%s-01", spans.Ended()[4].SpanContext().TraceID(), spans.Ended()[0].SpanContext().SpanID())
		equal(t, "the frame's trace", string(get.frame().Traces[0].Traceparent), parent)

		var collected metricdata.ResourceMetrics
		equal(t, "the error", reader.Collect(t.Context(), &collected), nil)
		all := collected.ScopeMetrics[0].Metrics
		requests := all[slices.IndexFunc(all, func(each metricdata.Metrics) bool { return each.Name == "holdfast.cache.requests" })]
		result, _ := requests.Data.(metricdata.Sum[int64]).DataPoints[0].Attributes.Value(resultAttribute)
		equal(t, "the result", result.AsString(), "miss")
	})
}

func TestForwardedMetadataKeepsItsTraceButNotItsIdempotencyKey(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(takingTraces)
		client, ctx := cluster.connect(1), metadata.AppendToOutgoingContext(t.Context(), "traceparent", " given ")
		startPut(ctx, client, "a")
		equal(t, "the frame's trace", string(cluster.next().frame().Traces[0].Traceparent), "given")
		startPut(metadata.AppendToOutgoingContext(ctx, "idempotency-key", "order-17"), client, "b")
		sent, _ := metadata.FromIncomingContext(cluster.next().call.Context())
		equal(t, "the metadata", fmt.Sprint(sent["traceparent"], sent["idempotency-key"]), "[given] []")
	})
}

func TestPrintingAConfigHidesItsToken(t *testing.T) {
	config, printed := Config{Token: "holdfast_secret"}, &strings.Builder{}
	fmt.Fprintf(printed, "%v %+v %#v %+v", config, &config, config, struct{ Cache Config }{config})
	slog.New(slog.NewJSONHandler(printed, nil)).Info("starting", "config", config)
	equal(t, "the token is in "+printed.String(), strings.Contains(printed.String(), "secret"), false)
}
