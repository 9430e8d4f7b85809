// Package chaos controls the faults of `quorate dev --chaos` from a test.
package chaos

import (
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

// Duration is long enough for one round of the default faults.
const Duration = 25 * time.Second

// Fault applies an action (start, stop or wait) to a fault, and exits the program if that fails.
func Fault(action, name string) {
	url := os.Getenv("QUORATE_DEV_URL")
	if url == "" {
		log.Fatal("QUORATE_DEV_URL is not set: run this program with 'quorate dev --chaos --'")
	}
	client := http.Client{Timeout: 3 * time.Minute}
	response, err := client.Post(url+"/playground/faults/"+name+"/"+action, "", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(response.Body)
		log.Fatalf("cannot %s %s: %s", action, name, body)
	}
}

// Eventually reports whether the condition becomes true within 15 seconds.
func Eventually(condition func() bool) bool {
	for began := time.Now(); !condition(); time.Sleep(200 * time.Millisecond) {
		if time.Since(began) > 15*time.Second {
			return false
		}
	}
	return true
}
