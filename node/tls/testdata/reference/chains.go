package main

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"slices"
	"time"
)

const (
	sequence = 0x30
	now      = 1_900_000_000 // In 2030.
)

var null = []byte{5, 0}

// The fast keys are repeated, so that they are chosen most often.
var keys = func() []crypto.Signer {
	curve := func(c elliptic.Curve) crypto.Signer { return must(ecdsa.GenerateKey(c, rand.Reader)) }
	fast := []crypto.Signer{curve(elliptic.P256()), curve(elliptic.P256()), ed25519.NewKeyFromSeed(make([]byte, 32))}
	return append(slices.Repeat(fast, 8), curve(elliptic.P384()), curve(elliptic.P521()), must(rsa.GenerateKey(rand.Reader, 2048)))
}()

// der encodes one element.
func der(tag byte, parts ...[]byte) []byte {
	encoded := must(asn1.Marshal(bytes.Join(parts, nil)))
	encoded[0] = tag
	return encoded
}

func text(tag byte, content string) []byte { return der(tag, []byte(content)) }

func oid(numbers ...int) []byte { return must(asn1.Marshal(asn1.ObjectIdentifier(numbers))) }

// mostly returns usual, and rarely one of the odd values.
func mostly[T any](s source, usual T, odd ...T) T {
	if s.oneIn(50) {
		return pick(s, odd...)
	}
	return usual
}

// damage rarely changes, removes or adds a byte.
func damage(s source, encoded []byte) []byte {
	if !s.oneIn(60) {
		return encoded
	}
	at, damaged := s.Intn(len(encoded)), slices.Clone(encoded)
	switch s.Intn(5) {
	case 0:
		return slices.Delete(damaged, at, at+1)
	case 1:
		return append(damaged, null...)
	case 2:
		damaged[at] = pick[byte](s, 0, 1, 0x7f, 0x80, 0x81, 0xff, '.', '%', ':', '@', '[', ' ')
	default:
		damaged[at] ^= 1 << s.Intn(8)
	}
	return damaged
}

type entity struct {
	name []byte
	key  crypto.Signer
}

func newEntity(s source, commonName string) entity {
	value := text(pick[byte](s, 12, 12, 19, 22, 20), commonName)
	if s.oneIn(10) {
		value = pick(s, text(30, "\x00r\x00\xe9"), text(30, "\x00r\x00\x00"), text(20, "r\xe9"), text(12, "ré"), text(18, "1 2"), text(12, ""))
	}
	value = mostly(s, value, text(19, "a_b"), text(12, "\xe9"), text(30, "\xd8\x00"), text(30, "r"), text(26, "r"), text(2, "\x01"))
	attribute := func(kind int, value []byte) []byte { return der(0x31, der(sequence, oid(2, 5, 4, kind), value)) }
	more := mostly(s, nil, attribute(3, text(12, "second")), attribute(10, text(19, "A & B")), der(0x31))
	return entity{damage(s, der(sequence, attribute(3, value), more)), pick(s, keys...)}
}

// signatureAlgorithm chooses how key signs. It returns the algorithm's identifier and the options for signing.
func signatureAlgorithm(s source, key crypto.Signer) ([]byte, crypto.SignerOpts) {
	size := s.Intn(3)
	hash := []crypto.Hash{crypto.SHA256, crypto.SHA384, crypto.SHA512}[size]
	parameters := mostly(s, nil, null)
	switch key.(type) {
	case ed25519.PrivateKey:
		return der(sequence, oid(1, 3, 101, 112), parameters), crypto.Hash(0)
	case *ecdsa.PrivateKey:
		if s.oneIn(100) {
			return der(sequence, oid(1, 2, 840, 10045, 4, 1)), crypto.SHA1
		}
		return der(sequence, oid(1, 2, 840, 10045, 4, 3, 2+size), parameters), hash
	}
	if s.oneIn(2) {
		return der(sequence, oid(1, 2, 840, 113549, 1, 1, 11+size), pick(s, null, nil)), hash
	}
	digest := der(sequence, oid(2, 16, 840, 1, 101, 3, 4, 2, 1+size), pick(s, null, nil))
	mask := der(sequence, oid(1, 2, 840, 113549, 1, 1, 8), digest)
	salt := pick(s, hash.Size(), hash.Size(), hash.Size(), 20)
	fields := der(sequence, der(0xa0, digest), der(0xa1, mask), der(0xa2, must(asn1.Marshal(salt))))
	return der(sequence, oid(1, 2, 840, 113549, 1, 1, 10), fields), &rsa.PSSOptions{SaltLength: salt, Hash: hash}
}

func issue(s source, subject, issuer entity, extensions [][]byte) []byte {
	algorithm, options := signatureAlgorithm(s, issuer.key)
	version := mostly(s, der(0xa0, text(2, "\x02")), nil, nil, der(0xa0, text(2, "\x01")), der(0xa0, text(2, "\x03")))
	serial := text(2, mostly(s, "\x07", "\x00", "\x80", "\x00\x80", "\x00\x07", "", "a serial number of over 20 bytes"))
	from := mostly(s, text(23, "200101000000Z"), text(23, "400101000000Z"), text(23, "6001010000Z"),
		text(23, "200230000000Z"), text(24, "20200101000000.5Z"), text(23, "300317184640+0100"), text(23, "300317174641Z"))
	until := mostly(s, text(24, "20600101000000Z"), text(23, "290101000000Z"), text(23, "600101000000Z"),
		text(24, "99991231235959Z"), text(23, "300317174640Z"), text(23, "300317174640+0001"), text(24, "206001010000Z"))
	uniqueID := mostly(s, nil, text(0x81, "\x00a"), text(0x82, "\x00a"))
	signed := der(sequence, version, serial, algorithm, issuer.name, damage(s, der(sequence, from, until)), subject.name,
		must(x509.MarshalPKIXPublicKey(subject.key.Public())), uniqueID, der(0xa3, der(sequence, extensions...)))
	signature := must(crypto.SignMessage(issuer.key, rand.Reader, signed, options))
	signature[len(signature)-1] ^= mostly[byte](s, 0, 0, 1)
	return append(der(sequence, signed, algorithm, der(3, []byte{0}, signature)), mostly(s, nil, nil, null)...)
}

// chainCase returns the host (empty for a client), the presented certificates, the trusted ones, and Go's verdict.
func chainCase(s source) string {
	topic := pick(s, general, general, constraints, constraints, policies)
	issuer := newEntity(s, "root")
	trusted := [][]byte{issue(s, issuer, issuer, extensions(s, topic, true))}
	if s.oneIn(5) { // A renewed CA, or a namesake.
		twin := entity{issuer.name, pick(s, issuer.key, pick(s, keys...))}
		trusted = slices.Insert(trusted, s.Intn(2), issue(s, twin, twin, extensions(s, topic, true)))
	}
	var presented [][]byte
	for level := range s.Intn(3) {
		middle := newEntity(s, fmt.Sprint("middle ", level))
		if s.oneIn(8) {
			middle.name = issuer.name
		}
		presented = append(presented, issue(s, middle, issuer, extensions(s, topic, true)))
		issuer = middle
	}
	s.Shuffle(len(presented), func(i, j int) { presented[i], presented[j] = presented[j], presented[i] })
	presented = slices.Insert(presented, 0, issue(s, newEntity(s, "leaf"), issuer, extensions(s, topic, false)))
	if s.oneIn(20) {
		trusted = append(trusted, pick(s, presented...))
	}
	host := ""
	if s.oneIn(6) {
		host = pick(s, "a.test", "A.TEST.", "b.a.test", "c.b.a.test", "10.0.0.1", "::ffff:10.0.0.1", "fd00::1")
	}
	return fmt.Sprintf("%s %s %s %s", host, hexList(presented), hexList(trusted), verdict(host, presented, trusted))
}

// verdict verifies a chain as crypto/tls does. It returns "accepted" and the common name, or "refused" and the reason.
func verdict(host string, presented, trusted [][]byte) string {
	options := x509.VerifyOptions{DNSName: host, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: time.Unix(now, 0)}
	if host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	var leaf *x509.Certificate
	for i, encoded := range slices.Concat(presented, trusted) {
		certificate, err := x509.ParseCertificate(encoded)
		switch {
		case err != nil:
			return fmt.Sprintf("refused %q", err)
		case i == 0:
			leaf = certificate
		case i < len(presented):
			options.Intermediates.AddCert(certificate)
		default:
			options.Roots.AddCert(certificate)
		}
	}
	if _, err := leaf.Verify(options); err != nil {
		return fmt.Sprintf("refused %q", err)
	}
	return fmt.Sprintf("accepted %x", leaf.Subject.CommonName)
}
