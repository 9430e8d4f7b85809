// Verifies certificates with crypto/x509. The arguments are triples of "server" or "client", a CA file and a
// certificate file. It prints "ok" or the error for each.
package main

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	usages := map[string]x509.ExtKeyUsage{"server": x509.ExtKeyUsageServerAuth, "client": x509.ExtKeyUsageClientAuth}
	for args := os.Args[1:]; len(args) > 0; args = args[3:] {
		options := x509.VerifyOptions{Roots: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usages[args[0]]}}
		options.Roots.AppendCertsFromPEM(must(os.ReadFile(args[1])))
		block, _ := pem.Decode(must(os.ReadFile(args[2])))
		if _, err := must(x509.ParseCertificate(block.Bytes)).Verify(options); err != nil {
			fmt.Println(err)
		} else {
			fmt.Println("ok")
		}
	}
}
