package lb

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"
)

// steps are the upper limits of the latencies that metrics count.
var steps = [...]time.Duration{5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond,
	250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second}

// durations is a histogram as Prometheus has them.
type durations struct {
	counts  [len(steps) + 1]uint64 // above the step before; the last one has no limit
	seconds float64
}

func (h *durations) add(d time.Duration, n uint64) {
	i, _ := slices.BinarySearch(steps[:], d)
	h.counts[i] += n
	h.seconds += d.Seconds() * float64(n)
}

func (h *durations) write(b *bufio.Writer, name, labels string) {
	var total uint64
	for i, step := range steps {
		total += h.counts[i]
		fmt.Fprintf(b, "%s_bucket{%s,le=\"%g\"} %d\n", name, labels, step.Seconds(), total)
	}
	total += h.counts[len(steps)]
	fmt.Fprintf(b, "%[1]s_bucket{%[2]s,le=\"+Inf\"} %[3]d\n%[1]s_sum{%[2]s} %[4]g\n%[1]s_count{%[2]s} %[3]d\n", name, labels, total, h.seconds)
}

func writeClasses(b *bufio.Writer, name, labels string, status [6]uint64) {
	for class, n := range status {
		fmt.Fprintf(b, "%s{%s,code=\"%dxx\"} %d\n", name, labels, class, n)
	}
}

func beginFamily(b *bufio.Writer, name, kind, help string) {
	fmt.Fprintf(b, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
}

// WriteMetrics writes the requests of each route in the text format of Prometheus.
func (l *AccessLog) WriteMetrics(w io.Writer) error {
	const requests, seconds = "appliance_ingress_route_requests_total", "appliance_ingress_route_duration_seconds"
	l.mu.Lock()
	routes := make(map[routeKey]routeCount, len(l.routes)) // a slow reader must not stop the log
	for k, c := range l.routes {
		routes[k] = *c
	}
	l.mu.Unlock()
	labels := func(k routeKey) string { return fmt.Sprintf("route=%q,release=%q", k.route, k.release) }
	b := bufio.NewWriter(w) // keeps the first error for Flush
	beginFamily(b, requests, "counter", "Requests by route, release and the class of their status; 0xx had no response.")
	for k, c := range routes {
		writeClasses(b, requests, labels(k), c.status)
	}
	beginFamily(b, seconds, "histogram", "Time to the end of the response, without upgraded connections.")
	for k, c := range routes {
		c.took.write(b, seconds, labels(k))
	}
	return b.Flush()
}

// WriteMetrics writes the counts in the text format of Prometheus. A service that has had requests has all its counters,
// also those for requests that no release got: to Prometheus, a series that begins above zero has not increased.
func (c Counts) WriteMetrics(w io.Writer) error {
	b := bufio.NewWriter(w) // keeps the first error for Flush
	family := func(name, kind, help string, each func(labels string, n Count)) {
		beginFamily(b, name, kind, help)
		for _, service := range slices.Sorted(maps.Keys(c.Services)) {
			releases := map[string]Count{"": {}}
			maps.Copy(releases, c.Services[service].Releases)
			for _, release := range slices.Sorted(maps.Keys(releases)) {
				each(fmt.Sprintf("service=%q,release=%q", service, release), releases[release])
			}
		}
	}
	const requests, failed, seconds = "appliance_ingress_requests_total", "appliance_ingress_failed_total", "appliance_ingress_response_seconds"
	family(requests, "counter", "Requests of visitors by the class of their status; 0xx had no response.", func(labels string, n Count) {
		writeClasses(b, requests, labels, n.Status)
	})
	family(failed, "counter", "Requests that the ingress could not serve.", func(labels string, n Count) { fmt.Fprintf(b, "%s{%s} %d\n", failed, labels, n.Failed) })
	family(seconds, "histogram", "Time to the head of the response. The sum is up to 12 % too high.", func(labels string, n Count) {
		var h durations
		for bucket, count := range n.Latency.Buckets {
			h.add(bucketTop(bucket), count)
		}
		h.write(b, seconds, labels)
	})
	return b.Flush()
}
