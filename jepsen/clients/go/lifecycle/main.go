// Lifecycle measures each operation in the life of a filled store, with etcd's Go client. `ci/etcd/bench.sh lifecycle` runs it:
//
//	lifecycle --dir DIR [--etcd FILE --etcdutl FILE] [--quorate FILE --quoratectl FILE] [FLAGS]
//
// It starts the servers itself, and prints the medians of their results with ranges.
package main

import (
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"os/exec"
	"slices"
	"strings"
)

var (
	dir        = flag.String("dir", "lifecycle.data", "the directory for the servers' data, which must not exist")
	port       = flag.Int("port", 24790, "the first of six loopback ports")
	keyCount   = flag.Int("keys", 400_000, "the number of keys, at least 1000")
	valueBytes = flag.Int("value-bytes", 2000, "the size of each value, at most 50000")
	runs       = flag.Int("runs", 5, "the number of measurements of each server; the servers alternate")
	idleMB     = flag.Float64("idle-mb", 0, "fail unless Quorate's anonymous memory falls to this many MB within two minutes of the backup")
)

// A server is one of the compared programs.
type server struct {
	name, binary string
	// The program that inspects and restores backups.
	tool string
	// The costs of each row, one per run.
	costs map[string][]float64
}

// The names of the rows, in the order in which they are measured.
var rowNames []string

func (s *server) record(row string, cost float64) {
	if !slices.Contains(rowNames, row) {
		rowNames = append(rowNames, row)
	}
	s.costs[row] = append(s.costs[row], cost)
	log.Printf("run %d, %s, %s: %.3f", len(s.costs[row]), s.name, row, cost)
}

func serverFlags(name, binary, tool string) *server {
	s := &server{name: name, costs: map[string][]float64{}}
	flag.StringVar(&s.binary, binary, "", "the "+binary+" binary to measure")
	flag.StringVar(&s.tool, tool, tool, "the "+tool+" binary")
	return s
}

func main() {
	log.SetFlags(0)
	servers := []*server{serverFlags("etcd", "etcd", "etcdutl"), serverFlags("Quorate", "quorate", "quoratectl")}
	flag.Parse()
	servers = slices.DeleteFunc(servers, func(s *server) bool { return s.binary == "" })
	switch {
	case flag.NArg() > 0:
		log.Fatalf("unexpected argument %q", flag.Arg(0))
	case len(servers) == 0:
		log.Fatal("pass --etcd, --quorate or both")
	case *keyCount < 1000:
		log.Fatal("--keys must be at least 1000")
	case *valueBytes < 0 || *valueBytes > 50_000:
		log.Fatal("--value-bytes must be between 0 and 50000")
	case *runs < 1:
		log.Fatal("--runs must be at least 1")
	}
	for _, s := range servers {
		must(exec.LookPath(s.binary))
		must(exec.LookPath(s.tool))
	}
	for run := range *runs {
		for turn := range servers {
			check(os.Mkdir(*dir, 0o700))
			measure(servers[(run+turn)%len(servers)])
			check(os.RemoveAll(*dir))
		}
	}
	fmt.Printf("\nKeys: %d of %d bytes. Runs: %d.\n\n", *keyCount, *valueBytes, *runs)
	printTable(servers)
}

// printTable prints the results as Markdown. The range of a ratio compares the servers within each run.
func printTable(servers []*server) {
	header := []string{"Cost"}
	for _, s := range servers {
		header = append(header, s.name)
	}
	if len(servers) == 2 {
		header = append(header, "Ratio (higher is better)")
	}
	fmt.Printf("| %s |\n|%s\n", strings.Join(header, " | "), strings.Repeat("---|", len(header)))
	for _, row := range rowNames {
		cells, format := []string{row}, "%.3f"
		if strings.HasSuffix(row, "MB") {
			format = "%.0f"
		}
		for _, s := range servers {
			cells = append(cells, withRange(format, median(s.costs[row]), s.costs[row]))
		}
		if len(servers) == 2 {
			etcd, ours := servers[0].costs[row], servers[1].costs[row]
			var ratios []float64
			for run := range etcd {
				ratios = append(ratios, etcd[run]/ours[run])
			}
			ratio := withRange("%.2f", median(etcd)/median(ours), ratios)
			if slices.Contains(etcd, math.Inf(1)) {
				ratio = "none, because etcd failed"
			}
			cells = append(cells, ratio)
		}
		fmt.Printf("| %s |\n", strings.Join(cells, " | "))
	}
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func withRange(format string, value float64, runs []float64) string {
	if len(runs) == 1 {
		return fmt.Sprintf(format, value)
	}
	return fmt.Sprintf(format+" ("+format+" to "+format+")", value, slices.Min(runs), slices.Max(runs))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
