package e2e

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

var volumeApps = flag.Bool("volumeapps", false, "run TestVolumeApps; `make run SUITE=volume-apps`")

// storeClient uses a third-party server through the gateway of a node.
type storeClient struct {
	write func(n *netlab.Node, name string) (acknowledged bool)
	list  func(n *netlab.Node) (string, error) // contains all stored names
}

// Unmodified servers keep every acknowledged write through three power cuts of their node.
func TestVolumeApps(t *testing.T) {
	if !*volumeApps {
		t.Skip("it takes long: make run SUITE=volume-apps")
	}
	for name, connect := range map[string]func(*volumeLab) storeClient{
		"gitea": giteaClient, "mongodb": mongoClient, "redis": redisClient, "wordpress": wordpressClient,
	} {
		t.Run(name, func(t *testing.T) {
			s := volumeCluster(t, "3g")
			l := &volumeLab{app: app{s.Nodes[0], filepath.Join(repository(t), "test/e2e/testdata/volume-apps")}, segment: s, server: "server"}
			for _, n := range s.Nodes {
				n.Env = append(n.Env, "COMPOSE_FILE="+name+".yaml")
			}
			if name == "wordpress" {
				l.run("image", "import", hubImages(t, hub.SaveServers))
			}
			l.run("up")
			client, stored := connect(l), []string{}
			for round := range 3 {
				l.awaitSafe(true)
				home := l.home()
				l.Node = l.after(home)
				names, failed, gap := writeAcross(t, home.PowerOff, func(i int) (string, bool) {
					name := fmt.Sprintf("entry-%d-%d-end", round, i)
					return name, client.write(l.Node, name)
				})
				stored = append(stored, names...)
				listed, err := client.list(l.Node)
				for _, name := range stored {
					if err != nil || !strings.Contains(listed, name) {
						t.Fatalf("%s is lost: %v", name, err)
					}
				}
				t.Logf("%s lost power: %d writes are kept, %d failed, and none succeeded for %.1f s", home.Name, len(stored), failed, gap.Seconds())
				netlab.PowerOn(home)
			}
		})
	}
}

// shellClient runs two scripts in the network of a node. write gets the name as $1.
func shellClient(dir, write, list string) storeClient {
	run := func(n *netlab.Node, script, name string) (string, error) {
		out, err := n.Command("env", "-C", dir, "timeout", "20", "sh", "-ec", script, "sh", name).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		return string(out), err
	}
	return storeClient{
		write: func(n *netlab.Node, name string) bool { _, err := run(n, write, name); return err == nil },
		list:  func(n *netlab.Node) (string, error) { return run(n, list, "") },
	}
}

func redisClient(l *volumeLab) storeClient {
	return shellClient(l.Dir, `[ "$(redis-cli -e -p 16379 set $1 x)" = OK ]`, "redis-cli -e -p 16379 keys '*'")
}

func mongoClient(l *volumeLab) storeClient {
	const entries = `/usr/bin/python3 -c "import pymongo; entries = pymongo.MongoClient(journal=True, serverSelectionTimeoutMS=1000).test.entries; `
	return shellClient(l.Dir, entries+`entries.insert_one({'_id': '$1'})"`, entries+`print(list(entries.find()))"`)
}

// giteaClient pushes a branch with a new commit. A name counts as stored if a new clone is intact and has it, and SQLite has too.
func giteaClient(l *volumeLab) storeClient {
	const server = "http://ada:secret-word@127.0.0.1"
	return shellClient(l.T.TempDir(), `git init -q; echo $1 >file; git add file; git -c user.name=ada -c user.email=ada@example.com commit -qm $1
git push -q `+server+`/ada/notes.git HEAD:refs/heads/$1`, `rm -rf clone; git clone -q --mirror `+server+`/ada/notes.git clone; git -C clone fsck --full >/dev/null
for page in 1 2 3 4 5 6; do curl -fsS "`+server+`/api/v1/repos/ada/notes/branches?limit=50&page=$page"; done >branches
git -C clone for-each-ref --format '%(subject)' | grep -oFf - branches`)
}

// wordpressClient uploads a file with each post. PHP does not sync files, so the last ones before a power cut are lost, as on any disk.
func wordpressClient(l *volumeLab) storeClient {
	const unsyncedAtMost = 20 * time.Second // the kernel alone takes 30 s
	jar, _ := cookiejar.New(nil)
	post := wordpress.login(webUser{l.Node, jar})
	nonce := webUser{l.Node, jar}.must(http.StatusOK, "/wp-admin/admin-ajax.php?action=rest-nonce", nil)
	uploaded := map[string]time.Time{}
	return storeClient{
		write: func(n *netlab.Node, name string) bool {
			time.Sleep(time.Second) // so that the first uploads of a round are older than unsyncedAtMost
			request, _ := http.NewRequest(http.MethodPost, "http://127.0.0.1/?rest_route=/wp/v2/media&_wpnonce="+nonce, strings.NewReader(name))
			request.Header = http.Header{"Content-Type": {"text/plain"}, "Content-Disposition": {"attachment; filename=" + name + ".txt"}}
			if status, _ := (webUser{n, jar}).send(request); status != http.StatusCreated {
				return false
			}
			uploaded[name] = time.Now()
			return post(webUser{n, jar}, name)
		},
		list: func(n *netlab.Node) (string, error) {
			var lost []time.Time
			for name, at := range uploaded {
				if _, content := (webUser{n, jar}).request("/wp-content/uploads/"+at.UTC().Format("2006/01/")+name+".txt", nil); content != name {
					lost = append(lost, at)
					delete(uploaded, name)
				}
			}
			if slices.SortFunc(lost, time.Time.Compare); len(lost) > 0 {
				span := lost[len(lost)-1].Sub(lost[0])
				if l.T.Logf("%d uploads within %.1f s are lost, and %d are kept", len(lost), span.Seconds(), len(uploaded)); span > unsyncedAtMost {
					return "", errors.New("old uploads are lost")
				}
			}
			return wordpress.list(webUser{n, jar}), nil
		},
	}
}
