/** The Debian package for arm64 on Debian's arm64 kernel, with its Docker. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { buildDeb } from '../../../packaging/deb.ts'
import { findTarget } from '../../../packaging/target.ts'
import { runInVm } from '../../vm/vm.ts'

/** The packages of the root are only unpacked, so the script first does what their installation would. */
const script = `
export PATH=/usr/sbin:/usr/bin
for name in passwd group; do cp /usr/share/base-passwd/$name.master /etc/$name; done
cp /usr/share/libc-bin/nsswitch.conf /etc/
ln -sfn /run /var/run; hostname arm; echo 127.0.0.1 localhost arm >/etc/hosts; : >/etc/resolv.conf
mkdir -p /var/lib/dpkg /var/lib/docker /run/image/bin; : >/var/lib/dpkg/status
mount -t tmpfs docker /var/lib/docker
for module in overlay veth nf_tables; do busybox modprobe $module; done
set -e
trap 'tail -n 5 /run/dpkg.log /run/docker.log /var/lib/midonet/cluster/etcd.log || :; cat /run/agent.log; midonet status' EXIT
say() { echo "result $1: $2"; }
await() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 1; done; "$@"; }
say machine "$(uname -m)"
dpkg --force-depends -i /run/vm/midonet.deb >/run/dpkg.log 2>&1

ip netns add outside
ip link add eth0 up type veth peer name eth0 netns outside
ip address add 192.0.2.1/24 dev eth0; ip route add default via 192.0.2.2
ip -n outside address add 192.0.2.2/24 dev eth0; ip -n outside link set eth0 up

(while :; do midonet agent || sleep 1; done) >/run/agent.log 2>&1 &
await test -S /run/docker/plugins/midonet.sock
# Like Debian's units, start containerd separately. dockerd gives its own only 15 seconds.
containerd >/run/containerd.log 2>&1 &
await test -S /run/containerd/containerd.sock
dockerd --containerd /run/containerd/containerd.sock >/run/docker.log 2>&1 &
await docker version
cp /bin/busybox /run/image/bin/; echo hello >/run/image/index.html
for name in httpd ping timeout wget; do ln -s busybox /run/image/bin/$name; done
tar -C /run/image -c . | docker import - box
await midonet status

for at in 1 2; do docker network create -d midonet --subnet 10.$at.0.0/24 -o org.midonet.router=shop net$at; done
# The driver waits only for seconds, so a busy emulator must have loaded the programs before a container starts.
await sh -c 'midonet dpctl show | grep " mn"'
serve() { name=$1; shift; docker run -d --name $name "$@" box httpd -f -h /; }
serve web --network net1 -p 8080:80
serve db --network name=net1,driver-opt=org.midonet.ingress=web:80
serve far --network net2 --ip 10.2.0.9
serve other --network net1
page() { docker exec $1 timeout $3 wget -qO- http://$2/ || echo nothing; }
traffic() {
  say "$1 routed" "$(docker exec web ping -c 1 -W 60 10.2.0.9 | grep -o '. packets received')"
  say "$1 egress" "$(docker exec web ping -c 1 -W 60 192.0.2.2 | grep -o '. packets received')"
  say "$1 allowed" "$(page web db 60)"
  say "$1 denied" "$(page other db 5)"
  say "$1 published" "$(ip netns exec outside timeout 60 busybox wget -qO- http://192.0.2.1:8080/)"
}
traffic single
say datapath "$(midonet status | grep -o -i -m 1 ebpf | head -n 1 | tr A-Z a-z)"
midonet cluster init
await midonet cluster status
traffic cluster
await midonet status
say status "$(midonet status | grep -o 'no problems')"
trap - EXIT
`

test('the arm64 package routes, filters, publishes a port and founds a cluster', async (t) => {
  t.timeout(1_800_000)
  const folder = mkdtempSync(join(tmpdir(), 'midonet-arm64-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  const inputs = { 'midonet.deb': buildDeb(findTarget('arm64'), folder) }
  const { status, output } = await runInVm(script, {
    isArm64: true,
    inputs,
    memoryMb: 3_072,
    timeoutS: 1_500,
  })
  t.is(status, 0, output)
  const traffic = (mode: string) => [
    `${mode} routed: 1 packets received`,
    `${mode} egress: 1 packets received`,
    `${mode} allowed: hello`,
    `${mode} denied: nothing`,
    `${mode} published: hello`,
  ]
  t.deepEqual(
    [...output.matchAll(/^result (.*)$/gm)].map(([, line]) => line),
    [
      'machine: aarch64',
      ...traffic('single'),
      'datapath: ebpf',
      ...traffic('cluster'),
      'status: no problems',
    ],
    output,
  )
})
