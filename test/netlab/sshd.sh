# Runs inside a node: see StartSSHD.
dir=$1 name=$2 key=$3 cgroup=$4
mkdir "$dir/bin" "$dir/lib" "$dir/home"
chmod 755 "$dir/bin" "$dir/lib" "$dir/home"
cp -a /etc "$dir/etc"
mount --bind "$dir/etc" /etc
mount --bind "$dir/bin" /usr/local/bin
mount --bind "$dir/lib" /var/lib
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/sshd /run/systemd/system /etc/systemd/system /etc/test
cp "$key" /etc/test/authorized_keys
chmod 644 /etc/test/authorized_keys
mount --bind "$dir/home" /home

# The host may have an installation of its own.
rm -f /etc/systemd/system/holdfast.service*
! getent group holdfast >/dev/null || groupdel holdfast

hostname "$name"
echo "127.0.1.1 $name" >>/etc/hosts
for user in ada bob; do
	getent passwd $user >/dev/null || useradd --no-log-init --create-home $user
done
printf 'root:secret\nada:secret\nbob:secret\n' | chpasswd --crypt-method SHA256
mkdir /home/root
sed -i 's#^\(root:x:0:0:[^:]*\):.*#\1:/home/root:/bin/sh#' /etc/passwd
printf 'ada ALL=(ALL) NOPASSWD: ALL\nbob ALL=(ALL) ALL\n' >/etc/sudoers.d/test

cat >/usr/local/bin/systemctl <<EOF
#!/bin/sh
pid=\$(cat /run/agent.pid 2>/dev/null)
case \$1 in
stop | disable)
	[ -z "\$pid" ] || while kill "\$pid" 2>/dev/null; do sleep 0.2; done
	rm -f /run/agent.pid
	;;
enable | start)
	setsid \$(sed -n 's/^ExecStart=//p' /etc/systemd/system/holdfast.service) --cgroup-parent $cgroup </dev/null >>$dir/agent.log 2>&1 &
	echo \$! >/run/agent.pid
	until [ -S /run/holdfast/api.sock ]; do
		grep -qs '^State:.[^Z]' /proc/\$!/status || { echo 'Job for holdfast.service failed' >&2; exit 1; }
		sleep 0.1
	done
	;;
is-system-running) echo running ;;
esac
EOF
printf '#!/bin/sh\ntail -n 5 %s/agent.log\n' "$dir" >/usr/local/bin/journalctl
chmod 755 /usr/local/bin/systemctl /usr/local/bin/journalctl

ssh-keygen -q -t ed25519 -N '' -f /etc/test/host_key
/usr/sbin/sshd -f /dev/null -h /etc/test/host_key -E "$dir/sshd.log" -o AuthorizedKeysFile=/etc/test/authorized_keys \
	-o PasswordAuthentication=no -o KbdInteractiveAuthentication=no
