package main

import (
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
)

// pemCase joins PEM files that were saved, pasted or damaged in various ways. It returns the text, the certificates that
// its author meant it to have, those that Go finds, and whether a block was damaged.
func pemCase(s source) string {
	var file strings.Builder
	var meant, found [][]byte
	isDamaged := false
	for range 1 + s.Intn(4) {
		content := make([]byte, 1+s.Intn(150))
		must(s.Read(content))
		label := pick(s, "CERTIFICATE", "CERTIFICATE", "CERTIFICATE", "CERTIFICATE", "EC PARAMETERS", "PRIVATE KEY")
		headers := mostly(s, nil, map[string]string{"Comment": "a"})
		block := string(pem.EncodeToMemory(&pem.Block{Type: label, Headers: headers, Bytes: content}))
		if s.oneIn(15) {
			file.WriteString("\n# " + strings.ReplaceAll(block, "\n", "\n# ") + "\n")
			continue
		}
		if label == "CERTIFICATE" {
			meant = append(meant, content)
		}
		if headers == nil && s.oneIn(12) {
			block, isDamaged = damageBlock(s, block), true
		}
		file.WriteString(resave(s, block))
	}
	for block, rest := pem.Decode([]byte(file.String())); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			found = append(found, block.Bytes)
		}
	}
	return fmt.Sprintf("%x %s %s %t", file.String(), hexList(meant), hexList(found), isDamaged)
}

// resave changes the form of a block, but not its content.
func resave(s source, block string) string {
	newline := pick(s, "\n", "\n", "\n", "\r\n", "\r\n", " \n", "\t\r\n", "\n\n", "\n  ", "\r")
	before := pick(s, "", "", "", "\ufeff", "\n", "  ", "subject=CN = é\n", "Bag Attributes\n    friendlyName: a\n", "# a comment\n", "---\n")
	block = strings.ReplaceAll(block, "\n", newline)
	if s.oneIn(5) {
		block = strings.TrimSpace(block)
	}
	return before + block
}

func damageBlock(s source, block string) string {
	lines := strings.SplitAfter(block, "\n")
	switch s.Intn(7) {
	case 0: // Cut off after the BEGIN line, and before the end of the END line.
		return block[:len(lines[0])+s.Intn(len(block)-len(lines[0])-2)]
	case 1:
		return strings.Join(lines[1:], "")
	case 2:
		return block[1:]
	case 3:
		return strings.Replace(block, "-----END ", "-----END X", 1)
	case 4:
		return "ca: " + block
	case 5:
		return strings.Join(slices.Insert(lines, 1, pick(s, "!", "…", "\\n")), "")
	default:
		return strings.ReplaceAll(block, "\n", `\n`) + "\n"
	}
}
