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
var steps = []time.Duration{5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond,
	250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second}

// WriteMetrics writes the requests of each route in the text format of Prometheus. Requests whose lines
// were dropped are missing.
func (l *AccessLog) WriteMetrics(w io.Writer) error {
	const name = "appliance_ingress_route_requests_total"
	b := bufio.NewWriter(w) // keeps the first error for Flush
	fmt.Fprintf(b, "# HELP %s Requests by route, release and the class of their status; 0xx had no response.\n# TYPE %s counter\n", name, name)
	l.mu.Lock()
	routes := make(map[routeKey][6]uint64, len(l.routes)) // a slow reader must not stop the log
	for k, classes := range l.routes {
		routes[k] = *classes
	}
	l.mu.Unlock()
	for k, classes := range routes {
		for class, n := range classes {
			fmt.Fprintf(b, "%s{route=%q,release=%q,code=\"%dxx\"} %d\n", name, k.route, k.release, class, n)
		}
	}
	return b.Flush()
}

// WriteMetrics writes the counts in the text format of Prometheus. A service that has had requests has all its counters,
// also those for requests that no release got: to Prometheus, a series that begins above zero has not increased.
func (c Counts) WriteMetrics(w io.Writer) error {
	b := bufio.NewWriter(w) // keeps the first error for Flush
	family := func(name, kind, help string, each func(labels string, n Count)) {
		fmt.Fprintf(b, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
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
		for class, count := range n.Status {
			fmt.Fprintf(b, "%s{%s,code=\"%dxx\"} %d\n", requests, labels, class, count)
		}
	})
	family(failed, "counter", "Requests that the ingress could not serve.", func(labels string, n Count) { fmt.Fprintf(b, "%s{%s} %d\n", failed, labels, n.Failed) })
	family(seconds, "histogram", "Time to the head of the response. The sum is up to 12 % too high.", func(labels string, n Count) {
		var total uint64
		var sum time.Duration
		within := make([]uint64, len(steps))
		for bucket, count := range n.Latency.Buckets {
			top := bucketTop(bucket)
			total += count
			sum += time.Duration(count) * top
			for i, step := range steps {
				if top <= step {
					within[i] += count
				}
			}
		}
		for i, step := range steps {
			fmt.Fprintf(b, "%s_bucket{%s,le=\"%g\"} %d\n", seconds, labels, step.Seconds(), within[i])
		}
		fmt.Fprintf(b, "%s_bucket{%s,le=\"+Inf\"} %d\n%s_sum{%s} %g\n%s_count{%s} %d\n", seconds, labels, total, seconds, labels, sum.Seconds(), seconds, labels, total)
	})
	return b.Flush()
}
