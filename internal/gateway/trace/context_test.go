package trace

import (
	"strings"
	"testing"
)

const (
	aTrace  = "4bf92f3577b34da6a3ce929d0e0e4736"
	aSpan   = "00f067aa0ba902b7"
	aHeader = "00-" + aTrace + "-" + aSpan + "-01"
)

func TestParse(t *testing.T) {
	for value, want := range map[string]string{ // the re-encoded value; "": invalid
		aHeader:                              aHeader,
		"00-" + aTrace + "-" + aSpan + "-00": "00-" + aTrace + "-" + aSpan + "-00",
		"00-" + aTrace + "-" + aSpan + "-03": "00-" + aTrace + "-" + aSpan + "-03",
		"00-" + aTrace + "-" + aSpan + "-ff": "00-" + aTrace + "-" + aSpan + "-03", // unknown flags
		"cc-" + aTrace + "-" + aSpan + "-01": aHeader,                              // of a later version
		"cc-" + aTrace + "-" + aSpan + "-01-what-the-future-will-be-like": aHeader,
		"cc-" + aTrace + "-" + aSpan + "-01.what":                         "",
		"ff-" + aTrace + "-" + aSpan + "-01":                              "",
		aHeader + "-x":                                                    "",
		aHeader[:len(aHeader)-1]:                                          "",
		"":                                                                "",
		strings.ToUpper(aHeader):                                          "",
		strings.Replace(aHeader, "-", "_", 1):                             "",
		"00-" + strings.Repeat("0", 32) + "-" + aSpan + "-01":             "",
		"00-" + aTrace + "-" + strings.Repeat("0", 16) + "-01":            "",
		"00-" + aTrace[1:] + "g-" + aSpan + "-01":                         "",
	} {
		c, ok := Parse([]byte(value))
		got := ""
		if ok {
			got = string(c.Append(nil))
		}
		if got != want {
			t.Errorf("%s: %s, want %s", value, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(aHeader))
	f.Add([]byte("cc-" + aTrace + "-" + aSpan + "-01-x"))
	f.Fuzz(func(t *testing.T, value []byte) {
		c, ok := Parse(value)
		if !ok {
			if c != (Context{}) {
				t.Errorf("%q is none, and is %v", value, c)
			}
			return
		}
		text := c.Append(nil)
		if again, ok := Parse(text); !ok || again != c || !c.Valid() {
			t.Errorf("%q is written as %q, which is %v", value, text, again)
		}
		if string(text[3:52]) != string(value[3:52]) {
			t.Errorf("%q is written as %q", value, text)
		}
	})
}
