package keyspace

import "strconv"

// events is a set of keyspace event classes. The letters are those of notify-keyspace-events.
type events uint16

const (
	onKeyspace events = 1 << iota // K: published under the key's name
	onKeyevent                    // E: published under the event's name
	onGeneric                     // g
	onString                      // $
	onList                        // l
	onSet                         // s
	onHash                        // h
	onZset                        // z
	onExpired                     // x
	onEvicted                     // e; never happens
	onStream                      // t
	onMissed                      // m; never published
	onNew                         // n; never published
)

const (
	eventLetters = "KEg$lshzxetmn"
	onAll        = onGeneric | onString | onList | onSet | onHash | onZset | onExpired | onEvicted | onStream
)

func parseEvents(text []byte) (events, bool) {
	var e events
next:
	for _, c := range text {
		if c == 'A' {
			e |= onAll
			continue
		}
		for i := range eventLetters {
			if eventLetters[i] == c {
				e |= 1 << i
				continue next
			}
		}
		return 0, false
	}
	return e, true
}

// Events returns which events are published, as CONFIG GET notify-keyspace-events shows it.
func (s *Space) Events() string {
	text := ""
	if s.events&onAll == onAll {
		text = "A"
	}
	for _, i := range []int{2, 3, 4, 5, 6, 7, 8, 9, 10, 0, 1, 11, 12} {
		if e := events(1) << i; s.events&e != 0 && (text == "" || text[0] != 'A' || onAll&e == 0) {
			text += eventLetters[i : i+1]
		}
	}
	return text
}

func (c *Call) setEvents() {
	e, ok := parseEvents(c.Args[1])
	if !ok {
		c.fail("ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid event class character. " +
			"Use 'Ag$lshzxeKEtmdn'.")
		return
	}
	c.s.events = e
	c.ok()
}

// notify publishes an event if its class is enabled.
func (s *Space) notify(db int, class events, event string, key []byte) {
	if s.events&class == 0 {
		return
	}
	if s.events&onKeyspace != 0 {
		channel := append([]byte("__keyspace@"+strconv.Itoa(db)+"__:"), key...)
		s.publish(Channel, channel, []byte(event))
	}
	if s.events&onKeyevent != 0 {
		s.publish(Channel, []byte("__keyevent@"+strconv.Itoa(db)+"__:"+event), key)
	}
}
