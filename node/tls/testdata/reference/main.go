// Command reference generates certificate chains and PEM files from seeds, and prints each with the verdict of Go's
// standard library. The tests in src/differential.rs compare their own verdicts with these.
//
// Usage: reference chains|pem FIRST..END
//
// Each line is one case. Fields are separated by spaces, and lists by commas. Bytes are written in hexadecimal.
// A seed determines everything but the keys and the signatures.
package main

import (
	"bufio"
	"encoding/hex"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strings"
)

// source draws the choices of one case.
type source struct{ *rand.Rand }

func (s source) oneIn(n int) bool { return s.Intn(n) == 0 }

func pick[T any](s source, choices ...T) T { return choices[s.Intn(len(choices))] }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func hexList(items [][]byte) string {
	texts := make([]string, len(items))
	for i, item := range items {
		texts[i] = hex.EncodeToString(item)
	}
	return strings.Join(texts, ",")
}

func main() {
	generators := map[string]func(source) string{"chains": chainCase, "pem": pemCase}
	if len(os.Args) != 3 || generators[os.Args[1]] == nil {
		log.Fatal("usage: reference chains|pem FIRST..END")
	}
	var first, end int64
	must(fmt.Sscanf(os.Args[2], "%d..%d", &first, &end))
	out := bufio.NewWriter(os.Stdout)
	for seed := first; seed < end; seed++ {
		must(fmt.Fprintln(out, seed, generators[os.Args[1]](source{rand.New(rand.NewSource(seed))})))
	}
	if err := out.Flush(); err != nil {
		log.Fatal(err)
	}
}
