package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const quotaBytes = 16 << 30

// startTimeout allows a member 20 s, plus the time to load the store at 20,000 keys and 10 MB per second.
func startTimeout() time.Duration {
	return time.Duration(20+*keyCount/20_000+*keyCount*(*valueBytes)/10_000_000) * time.Second
}

// A slot determines a member's name, directory and ports.
type slot int

const (
	original slot = iota
	learner
	restored
)

func (s slot) name() string     { return fmt.Sprintf("m%d", s) }
func (s slot) dataDir() string  { return filepath.Join(*dir, s.name()) }
func (s slot) endpoint() string { return fmt.Sprintf("127.0.0.1:%d", *port+2*int(s)) }
func (s slot) peerURL() string  { return fmt.Sprintf("http://127.0.0.1:%d", *port+2*int(s)+1) }

// identity returns the flags that a server and a restore have in common.
func (s slot) identity() []string {
	cluster := s.name() + "=" + s.peerURL()
	if s == learner {
		cluster += "," + original.name() + "=" + original.peerURL()
	}
	return []string{"--name", s.name(), "--data-dir", s.dataDir(),
		"--initial-cluster", cluster, "--initial-advertise-peer-urls", s.peerURL()}
}

// diskBytes returns the space that the data directory occupies.
func (s slot) diskBytes() (bytes float64) {
	check(filepath.Walk(s.dataDir(), func(_ string, file fs.FileInfo, err error) error {
		if err == nil {
			bytes += float64(file.Sys().(*syscall.Stat_t).Blocks) * 512
		} else if !errors.Is(err, fs.ErrNotExist) { // The member deletes files during the walk.
			return err
		}
		return nil
	}))
	return bytes
}

// command prepares a process that is configured only by its arguments, and is killed when this program exits.
func command(program string, arguments ...string) *exec.Cmd {
	cmd := exec.Command(program, arguments...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "ETCD") })
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// A member is a running server with its client.
type member struct {
	*clientv3.Client
	process *os.Process
	exited  chan struct{}
}

// start starts a member, and waits until it serves markerKey, or any read if the store is not filled.
func start(binary string, s slot, isFilled bool, flags ...string) (*member, error) {
	// If the port were in use, the benchmark would write to another server.
	check(must(net.Listen("tcp", s.endpoint())).Close())
	url := "http://" + s.endpoint()
	cmd := command(binary, slices.Concat(s.identity(), flags, []string{"--log-level", "error",
		"--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", s.peerURL(),
		"--quota-backend-bytes", fmt.Sprint(quotaBytes)})...)
	cmd.Stderr = os.Stderr
	check(cmd.Start())
	m := &member{process: cmd.Process, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait()
		close(m.exited)
	}()
	for began := time.Now(); time.Since(began) < startTimeout(); {
		select {
		case <-m.exited:
			log.Fatalf("%s exited at startup: %s", binary, cmd.ProcessState)
		case <-time.After(20 * time.Millisecond):
		}
		// Each attempt has a new client, so that gRPC's reconnection backoff is not measured.
		m.Client = must(clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()}))
		attempt, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		response, err := m.Get(attempt, markerKey, clientv3.WithSerializable())
		cancel()
		if err == nil && (!isFilled || response.Count == 1) {
			return m, nil
		}
		_ = m.Close()
	}
	m.kill()
	return nil, fmt.Errorf("%s did not serve within %s", binary, startTimeout())
}

func (m *member) kill() {
	_ = m.Close()
	_ = m.process.Kill()
	<-m.exited
}

// statistic returns the number after a label in one of the member's files in /proc.
func (m *member) statistic(file, label string) float64 {
	words := strings.Fields(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/%s", m.process.Pid, file)))))
	return must(strconv.ParseFloat(words[slices.Index(words, label)+1], 64))
}
