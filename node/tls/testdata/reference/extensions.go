package main

// topic selects the extensions that a chain has most often. Otherwise most chains would fail the first check.
type topic int

const (
	general topic = iota
	constraints
	policies
)

// The tags of a GeneralName.
const (
	email     = 0x81
	dns       = 0x82
	directory = 0xa4
	uri       = 0x86
	ip        = 0x87
)

const (
	v6Prefix = "\xfd\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	mapped   = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff"
	v6Mask   = "\xff\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
)

// several concatenates up to most results of item.
func several(s source, most int, item func() []byte) (all []byte) {
	for range s.Intn(most + 1) {
		all = append(all, item()...)
	}
	return all
}

func alternativeName(s source) []byte {
	if s.oneIn(12) {
		return pick(s, text(dns, "a.test."), text(dns, ""), text(dns, "é.test"), text(dns, "a b.test"), text(dns, ".a.test"),
			text(email, "nobody"), text(email, `"x"@a.test`), text(email, `x\ y@a.test`), text(email, "x..y@a.test"), text(email, "x@*.a.test"),
			text(uri, "urn:a:b"), text(uri, "a.test/path"), text(uri, "https://a.test./"), text(uri, "https://a.test:x/"),
			text(uri, "https://a.test/a b"), text(uri, "https://a.test/%zz"), text(uri, "https://a.test?%zz"), text(uri, "//a.test"),
			text(uri, "https://[fd00::1]:1/"), text(uri, "https://10.0.0.1/"), text(uri, "https://u s@a.test"), text(uri, "https://*.a.test"),
			text(uri, "x://a.test:1:2"), text(uri, "https://a%41.test"), text(uri, ":a"), text(uri, "1a:b"), text(uri, "https://:1"),
			text(ip, "\x0a\x00\x00"), text(ip, mapped+"\x0a\x00\x00\x01"), der(0xa0, oid(1, 2, 3)), der(directory, der(sequence)), null)
	}
	return pick(s, text(dns, "a.test"), text(dns, "B.a.test"), text(dns, "*.a.test"), text(dns, "c.b.a.test"), text(dns, "ba.test"),
		text(email, "x@a.test"), text(email, "X@B.a.test"), text(uri, "spiffe://a.test/x"), text(uri, "https://u:p@b.a.test:1/?q#f"),
		text(ip, "\x0a\x00\x00\x01"), text(ip, "\xc0\xa8\x00\x01"), text(ip, v6Prefix+"\x01"))
}

func subtree(s source) []byte {
	domain := mostly(s, pick(s, "a.test", "A.test", ".a.test", "b.a.test", "test", ""), "a.test.", "a..test", ".", "é", "10.0.0.1")
	addresses := mostly(s, pick(s, "\x0a\x00\x00\x00\xff\x00\x00\x00", "\x00\x00\x00\x00\x00\x00\x00\x00", v6Prefix+"\x00"+v6Mask),
		"\x0a\x00\x00\x00\xff\x00\xff\x00", "\x0a\x00\x00\x00")
	mailbox := mostly(s, pick(s, "x@a.test", "x@A.TEST", `"x"@a.test`, "x@b.a.test"), "@a.test", "x@a.test.")
	base := pick(s, text(dns, domain), text(dns, domain), text(uri, domain), text(email, domain), text(email, mailbox), text(ip, addresses))
	return der(sequence, mostly(s, base, der(directory, der(sequence)), null, nil), mostly(s, nil, text(0x80, "\x00"), text(0x81, "\x01")))
}

// extensions returns the encoded extensions of a CA or of a leaf.
func extensions(s source, about topic, isCA bool) (list [][]byte) {
	add := func(id []byte, isCritical bool, value []byte) {
		flag := mostly(s, nil, nil, text(1, "\x00"), text(1, "\x01"))
		if isCritical {
			flag = text(1, "\xff")
		}
		list = append(list, der(sequence, id, flag, der(4, damage(s, value))))
	}
	standard := func(number int) []byte { return oid(2, 5, 29, number) }
	has := func(of topic, oneIn int) bool { return about == of && s.oneIn(oneIn) || s.oneIn(40) }
	optional := func(element []byte) []byte { return pick(s, element, nil) }
	count := func(tag byte) []byte {
		return text(tag, mostly(s, pick(s, "\x00", "\x01", "\x02"), "\xff", "\x01\x00\x00\x00\x00"))
	}
	policy := func() []byte { return pick(s, oid(1, 2, 1), oid(1, 2, 1), oid(1, 2, 2), oid(2, 5, 29, 32, 0)) }
	location := func() []byte { return pick(s, text(uri, "http://a.test/"), text(dns, "a.test"), text(uri, "\xff")) }

	if mostly(s, isCA, !isCA) {
		add(standard(19), s.oneIn(2), der(sequence, mostly(s, text(1, "\xff"), nil, text(1, "\x01")), pick(s, nil, nil, nil, count(2))))
	}
	if has(general, 3) {
		add(standard(15), s.oneIn(2), text(3, pick(s, "\x01\x06", "\x02\x84", "\x00\x04", "\x00",
			pick(s, "\x07\x80", "\x07\x00\x80", "\x00\x00\x40", "\x03\x04", "\x00\x04\x00\x00"))))
	}
	if has(general, 4) {
		add(standard(37), s.oneIn(2), der(sequence, several(s, 4, func() []byte {
			return pick(s, oid(1, 3, 6, 1, 5, 5, 7, 3, pick(s, 1, 2, 2, 3)), pick(s, oid(2, 5, 29, 37, 0), oid(1, 2, 3)))
		})))
	}
	if !isCA && !s.oneIn(8) || has(constraints, 6) {
		add(standard(17), s.oneIn(8), der(sequence, several(s, 3, func() []byte { return alternativeName(s) })))
	}
	if isCA && has(constraints, 2) {
		subtrees := func(tag byte) []byte {
			if s.oneIn(8) {
				return der(tag)
			}
			return der(tag, subtree(s), several(s, 3, func() []byte { return subtree(s) }))
		}
		add(standard(30), s.oneIn(2), der(sequence, pick(s, subtrees(0xa0), subtrees(0xa1), append(subtrees(0xa0), subtrees(0xa1)...))))
	}
	if has(policies, 1) && !s.oneIn(8) {
		add(standard(32), s.oneIn(4), der(sequence, der(sequence, policy()), pick(s, nil, nil, der(sequence, oid(1, 2, pick(s, 2, 3))))))
	}
	if has(policies, 4) {
		add(standard(33), s.oneIn(2), der(sequence, several(s, 2, func() []byte { return der(sequence, policy(), policy()) })))
	}
	if has(policies, 2) {
		add(standard(36), s.oneIn(2), der(sequence, pick(s, count(0x80), count(0x80), nil), optional(count(0x81))))
	}
	if has(policies, 4) {
		add(standard(54), s.oneIn(2), count(2))
	}
	if has(general, 4) {
		add(standard(14), s.oneIn(30), text(4, pick(s, "a", "b", "")))
	}
	if has(general, 4) {
		add(standard(35), s.oneIn(30), der(sequence, optional(text(0x80, "a")), optional(text(0x82, "\x07"))))
	}
	if has(general, 6) {
		add(standard(31), s.oneIn(4), der(sequence, der(sequence, optional(der(0xa0, der(mostly[byte](s, 0xa0, 0xa1), location()))))))
	}
	if has(general, 6) {
		add(oid(1, 3, 6, 1, 5, 5, 7, 1, 1), s.oneIn(30), der(sequence, der(sequence, oid(1, 3, 6, 1, 5, 5, 7, 48, 1), location())))
	}
	if has(general, 6) { // Extensions that Go does not read, with any content.
		add(pick(s, standard(18), standard(20), standard(21), standard(16), oid(1, 2, 3), oid(2, 16, 840, 1, 113730, 1, 1)), s.oneIn(8), null)
	}
	if len(list) > 0 && s.oneIn(100) {
		list = append(list, list[0])
	}
	return list
}
