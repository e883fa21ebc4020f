#!/bin/bash
# Runs a real Kubernetes cluster of three nodes on this machine. Needs root.
#
#   lab.sh up DIR                start the cluster; DIR must not exist
#   lab.sh down DIR              stop it, and remove DIR
#   lab.sh run DIR COMMAND...    run a command in its network, with KUBECONFIG set
#   lab.sh import DIR ARCHIVE    load an image archive on every node
#   lab.sh kill-node DIR NODE    cut a node's power; "run" reaches Services through node1
#   lab.sh start-node DIR NODE   boot it again, with its disk
#
# Each machine has its own network, mount, PID, UTS, IPC and cgroup namespaces, and no link to the host.
#   control  10.99.0.1       bridge, etcd, API server, controller manager, scheduler, DNS
#   nodeN    10.99.0.(10+N)  containerd, kubelet, kube-proxy; its pods are in 10.244.N.0/24
# Nodes pull all images from http://10.99.0.1:5000, which the caller serves. Logs are in DIR/MACHINE/log.
# NODE_GRACE is how long a node may be silent before it counts as down. Its default is that of Kubernetes.
# The cluster enforces no NetworkPolicy, and has no load balancer or metrics server.
set -euo pipefail

self=$(realpath "$0")
readonly self control=10.99.0.1 services=10.96.0.0/16 pods=10.244.0.0/16

die() { echo "lab.sh: $*" >&2; exit 1; }
usage() { sed -n '2,/^set /s/^# \?//p' "$self" >&2; exit 2; }
nodes() { seq -f 'node%g' "$(<"$dir/nodes")"; }
address() { echo "10.99.0.$((10 + ${1#node}))"; }
subnet() { echo "10.244.${1#node}.0/24"; }

# await WHAT COMMAND... repeats the command until it succeeds, for at most three minutes.
await() {
	local what=$1 end=$((SECONDS + 180))
	shift
	until ("$@") &>/dev/null; do
		((SECONDS < end)) || die "gave up waiting for $what: see $dir/*/log, then run down"
		sleep 0.2
	done
}

# --- Machines

started_at() { awk '$3 != "Z" {print $22}' "/proc/$1/stat" 2>/dev/null; }

# pid_of MACHINE prints the PID of its init process. It fails if that has exited, even if the PID was reused.
pid_of() {
	local pid since
	[[ -s $dir/$1/pid ]] && read -r pid since <"$dir/$1/pid" && [[ $(started_at "$pid") == "$since" ]] && echo "$pid"
}
runs() { pid_of "$1" >/dev/null; }
ended() { ! runs "$1"; }

run() {
	local pid
	pid=$(pid_of control) || die "the lab is not running"
	KUBECONFIG=$dir/pki/admin.conf KUBECACHEDIR=$dir/cache no_proxy='*' NO_PROXY='*' nsenter -t "$pid" -n "$@"
}
kube() { run kubectl "$@"; }

cgroup_v2() { [[ $(<"$dir/cgroup-version") == 2 ]]; }

# cgroup_roots NAME prints a new cgroup for each hierarchy. With v1 they are below the caller's, so its limits apply. With v2 a
# cgroup that has processes cannot give controllers to its children.
cgroup_roots() {
	local controllers path mount
	if cgroup_v2; then
		echo "/sys/fs/cgroup/$1"
		return
	fi
	while IFS=: read -r _ controllers path; do
		controllers=${controllers#name=}
		mount=/sys/fs/cgroup/${controllers:-unified}
		[[ ! -d $mount ]] || echo "$mount${path%/}/$1"
	done </proc/self/cgroup
}

make_cgroup() {
	mkdir -p "$1"
	if cgroup_v2; then
		enable_controllers "$1/.."
	elif [[ -f $1/cpuset.cpus ]]; then # a new cpuset is empty, and accepts no process
		cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
		cat "$1/../cpuset.mems" >"$1/cpuset.mems"
	fi
}
enable_controllers() { sed -E 's/[^ ]+/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"; }

# delegate CGROUP moves a machine's processes into a child, so that its kubelet can use the v2 controllers. It fails if one forked.
delegate() {
	local pid
	mkdir -p "$1/init"
	for pid in $(<"$1/cgroup.procs"); do echo "$pid" >"$1/init/cgroup.procs" || true; done
	enable_controllers "$1"
}

remove_cgroup() { [[ ! -d $1 ]] || find "$1" -depth -type d -exec rmdir {} +; }

power_on() {
	local root
	mkdir -p "$dir/$1"/{lib,log}
	(
		while read -r root; do
			make_cgroup "$root"
			# The default CPU weight is that of one process, which would starve the daemons on a busy machine.
			[[ ! -f $root/cpu.shares ]] || echo $(((5 + 3 * $(<"$dir/nodes")) * 1024)) >"$root/cpu.shares"
			[[ ! -f $root/cpu.weight ]] || echo $(((5 + 3 * $(<"$dir/nodes")) * 100)) >"$root/cpu.weight"
			make_cgroup "$root/$1"
			echo "$BASHPID" >"$root/$1/cgroup.procs"
		done <"$dir/cgroups"
		exec env -i PATH="$PATH" setsid -f unshare -n -m -p -u -i -C --fork "$self" _boot "$dir" "$1"
	) </dev/null &>>"$dir/$1/log/boot.log"
	await "$1" runs "$1"
	if cgroup_v2; then await "the cgroups of $1" delegate "$(<"$dir/cgroups")/$1"; fi
}

# Killing init ends its PID namespace, and with it the mounts, links and firewall rules.
power_off() {
	local pid root
	if pid=$(pid_of "$1"); then kill -KILL "$pid"; fi
	await "the end of $1" ended "$1"
	while read -r root; do await "the cgroups of $1" remove_cgroup "$root/$1"; done <"$dir/cgroups"
}

mount_cgroup_v1() {
	local root name
	mount -t tmpfs tmpfs /sys/fs/cgroup
	while read -r root; do
		name=$(cut -d/ -f5 <<<"$root")
		mkdir "/sys/fs/cgroup/$name"
		case $name in
		unified) mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
		systemd) mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd ;;
		*) mount -t cgroup -o "$name" cgroup "/sys/fs/cgroup/$name" ;;
		esac
	done <"$dir/cgroups"
}

# boot MACHINE is a machine's init process.
boot() {
	local pid name
	(($$ == 1)) || die "_boot is internal"
	read -r pid _ </proc/self/stat # the PID on the host, whose /proc is still mounted
	echo "$pid $(started_at "$pid")" >"$dir/$1/pid"
	hostname "$1"
	mount -t proc proc /proc
	mount -t tmpfs tmpfs /run
	mount --bind "$dir/$1/lib" /var/lib
	mount --bind "$dir/$1/log" /var/log

	# The machine sees its own cgroups as the root, and no others.
	umount -R /sys/fs/cgroup
	mount -t sysfs sysfs /sys
	if cgroup_v2; then mount -t cgroup2 cgroup2 /sys/fs/cgroup; else mount_cgroup_v1; fi

	# The kubelet sets these sysctls, which are not namespaced. Plain files keep it from changing the host's.
	for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
		cat "/proc/sys/$name" >"/run/sysctl.${name##*/}"
		mount --bind "/run/sysctl.${name##*/}" "/proc/sys/$name"
	done
	mount --make-rshared / # only within the machine: unshare has made the mounts private

	ip link set lo up
	sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,default}.send_redirects=0
	if [[ $1 == control ]]; then boot_control; else boot_node "$1"; fi
	exec catatonit -P
}

daemon() { "$@" &>>"/var/log/$1.log" & }

route_pods() {
	local node
	for node in $(nodes); do
		[[ $node == "$1" ]] || ip route add "$(subnet "$node")" via "$(address "$node")"
	done
}

# The conntrack table's size is not namespaced either; 0 leaves it unchanged.
start_proxy() {
	daemon kube-proxy --kubeconfig "$dir/pki/proxy.conf" --cluster-cidr $pods --conntrack-max-per-core 0 --oom-score-adj 0
}

boot_control() {
	cd "$dir/pki"
	ip link add switch address 02:00:00:00:00:01 up type bridge
	ip address add $control/24 dev switch
	route_pods control
	ip route add $services via "$(address node1)" # for "run"

	# The API server cannot request progress notifications from etcd 3.4.16. Without periodic ones, a watch without a
	# resourceVersion fails with "Too large resource version".
	ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=1s \
		daemon etcd --data-dir /var/lib/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
	daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $control --service-cluster-ip-range $services \
		--tls-cert-file api.crt --tls-private-key-file api.key --client-ca-file ca.crt \
		--authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction --allow-privileged \
		--service-account-issuer https://kubernetes.default.svc \
		--service-account-key-file tokens.key --service-account-signing-key-file tokens.key \
		--kubelet-client-certificate admin.crt --kubelet-client-key admin.key --kubelet-preferred-address-types InternalIP
	await "the API server" kubectl --kubeconfig admin.conf --cache-dir /run/cache get --raw /readyz

	daemon kube-controller-manager --kubeconfig controller.conf --leader-elect=false --secure-port 0 --root-ca-file ca.crt \
		--use-service-account-credentials --service-account-private-key-file tokens.key \
		--flex-volume-plugin-dir /var/lib/flex --node-monitor-grace-period "$(<"$dir/node-grace")"
	daemon kube-scheduler --kubeconfig scheduler.conf --leader-elect=false --secure-port 0

	cat >/run/Corefile <<-END
		. {
		  bind $control
		  errors
		  kubernetes cluster.local in-addr.arpa {
		    kubeconfig $dir/pki/admin.conf lab
		  }
		}
	END
	daemon coredns -conf /run/Corefile
	touch "$dir/control/up"
}

boot_node() {
	await "the link" ip link set eth0 up
	ip address add "$(address "$1")/24" dev eth0
	ip route add default via $control
	route_pods "$1"
	mkdir -p /run/cni /var/lib/volumes/{1..40}

	cat >/run/cni/lab.conflist <<-END
		{"cniVersion": "1.0.0", "name": "lab", "plugins": [
		  {"type": "ptp", "ipam": {"type": "host-local", "dataDir": "/run/ipam", "subnet": "$(subnet "$1")", "routes": [{"dst": "0.0.0.0/0"}]}},
		  {"type": "portmap", "capabilities": {"portMappings": true}}]}
	END
	cat >/run/containerd.toml <<-END
		version = 2
		disabled_plugins = ["io.containerd.internal.v1.opt"]
		[plugins."io.containerd.grpc.v1.cri"]
		sandbox_image = "registry.k8s.io/pause:3.10"
		restrict_oom_score_adj = true # lowering it needs CAP_SYS_RESOURCE
		disable_apparmor = true       # profiles are not namespaced
		cni = {bin_dir = "/usr/lib/cni", conf_dir = "/run/cni"}
		registry = {mirrors = {"*" = {endpoint = ["http://$control:5000"]}}}
	END
	cat >/run/kubelet.yaml <<-END
		apiVersion: kubelet.config.k8s.io/v1beta1
		kind: KubeletConfiguration
		authentication: {x509: {clientCAFile: $dir/pki/ca.crt}}
		tlsCertFile: $dir/pki/$1.crt
		tlsPrivateKeyFile: $dir/pki/$1.key
		clusterDNS: [$control]
		clusterDomain: cluster.local
		resolvConf: ""
		cgroupDriver: cgroupfs
		failCgroupV1: false
		failSwapOn: false
		oomScoreAdj: 0
		volumePluginDir: /var/lib/flex
		imageGCHighThresholdPercent: 100 # the disk is the host's
		evictionHard: {memory.available: 100Mi} # and no disk threshold
	END

	daemon containerd --config /run/containerd.toml
	await containerd test -S /run/containerd/containerd.sock
	await "the control plane" test -e "$dir/control/up"
	daemon kubelet --config /run/kubelet.yaml --kubeconfig "$dir/pki/$1.conf" --node-ip "$(address "$1")"
	start_proxy
}

start_node() {
	power_on "$1"
	await "the switch" run ip link show switch
	run ip link add "$1" up master switch type veth \
		peer name eth0 address "$(printf '02:00:00:00:01:%02x' "${1#node}")" netns "$(pid_of "$1")"
}

kill_node() {
	run ip link delete "$1" # first, or its dying sockets would tell their peers
	power_off "$1"
}

import() {
	local node
	for node in $(nodes); do nsenter -t "$(pid_of "$node")" -m -n -p ctr -n k8s.io images import - <"$1"; done
}

# --- Certificates

new_key() { openssl ecparam -name prime256v1 -genkey -noout -out "$dir/pki/$1.key"; }

# identity NAME SUBJECT [ALT-NAMES] writes a key, a certificate and a kubeconfig.
identity() {
	local at=$dir/pki/$1
	new_key "$1"
	openssl req -new -x509 -days 30 -key "$at.key" -subj "$2" -CA "$dir/pki/ca.crt" -CAkey "$dir/pki/ca.key" \
		-addext basicConstraints=CA:FALSE -addext "subjectAltName=${3:-DNS:$1}" -out "$at.crt"
	cat >"$at.conf" <<-END
		apiVersion: v1
		kind: Config
		current-context: lab
		contexts: [{name: lab, context: {cluster: lab, user: lab}}]
		clusters: [{name: lab, cluster: {server: "https://$control:6443", certificate-authority: $dir/pki/ca.crt}}]
		users: [{name: lab, user: {client-certificate: $at.crt, client-key: $at.key}}]
	END
}

make_identities() {
	local node
	new_key tokens
	new_key ca
	openssl req -new -x509 -days 30 -key "$dir/pki/ca.key" -subj /CN=holdfast-kube -out "$dir/pki/ca.crt"
	identity api /CN=api "IP:$control,IP:10.96.0.1,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local"
	identity admin /O=system:masters/CN=admin
	identity controller /CN=system:kube-controller-manager
	identity scheduler /CN=system:kube-scheduler
	identity proxy /CN=system:kube-proxy
	for node in $(nodes); do identity "$node" "/O=system:nodes/CN=system:node:$node" "IP:$(address "$node")"; done
}

# --- The cluster

# Sixteen local volumes on each node, of the default class. Each serves one claim, once.
volumes() {
	local node n
	cat <<-END
		apiVersion: storage.k8s.io/v1
		kind: StorageClass
		metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
		provisioner: kubernetes.io/no-provisioner
		volumeBindingMode: WaitForFirstConsumer
	END
	# A released volume is not reused, so each node needs enough for all scenarios.
	for node in $(nodes); do for n in {1..40}; do
		cat <<-END
			---
			apiVersion: v1
			kind: PersistentVolume
			metadata: {name: $node-$n}
			spec:
			  storageClassName: local
			  capacity: {storage: 10Gi}
			  accessModes: [ReadWriteOnce]
			  local: {path: /var/lib/volumes/$n}
			  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$node]}]}]}}
		END
	done; done
}

all_ready() {
	kube get nodes -o json | jq -e --argjson want "$(<"$dir/nodes")" \
		'[.items[] | select(.spec.taints == null) | .status.conditions[] | select(.type == "Ready" and .status == "True")] | length == $want'
}

up() {
	local count=3 program node
	[[ ! -e $dir ]] || die "$dir already exists"
	[[ $dir =~ ^[[:alnum:]/._-]+$ && ! $dir =~ ^/(run|var/lib|var/log)/ ]] || die "DIR must be a plain path outside /run, /var/lib and /var/log"
	for program in etcd kube-{apiserver,controller-manager,scheduler,proxy} kubelet kubectl coredns \
		containerd runc /usr/lib/cni/ptp catatonit ip iptables jq openssl; do
		command -v "$program" >/dev/null || die "$program is missing"
	done
	mkdir -p "$dir/pki"
	chmod 700 "$dir"
	echo "$count" >"$dir/nodes"
	echo "${NODE_GRACE:-50s}" >"$dir/node-grace"
	if [[ -f /sys/fs/cgroup/cgroup.controllers ]]; then echo 2; else echo 1; fi >"$dir/cgroup-version"
	cgroup_roots "holdfast-kube-$(openssl rand -hex 4)" >"$dir/cgroups"

	make_identities
	power_on control
	for node in $(nodes); do start_node "$node"; done
	await "the control plane" test -e "$dir/control/up"
	volumes | kube create --validate=false -f - >/dev/null
	await "the nodes" all_ready
	await "the default service account" kube get serviceaccount default
	echo "$count nodes are ready after $SECONDS s"
}

down() {
	local machine root
	for machine in $(nodes) control; do power_off "$machine"; done
	while read -r root; do remove_cgroup "$root"; done <"$dir/cgroups"
	rm -rf --one-file-system "$dir"
}

(($# >= 2)) || usage
((EUID == 0)) || die "needs root"
verb=$1 dir=$(realpath -m "$2")
shift 2
[[ $verb == up || -f $dir/cgroups && -f $dir/nodes ]] || die "$dir is not a lab"
case $verb in
up | down | run | import) "$verb" "$@" ;;
kill-node | start-node) "${verb/-/_}" "${1:?name a node}" ;;
_boot) boot "$@" ;;
*) usage ;;
esac
