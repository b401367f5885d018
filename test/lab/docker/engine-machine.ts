/** Creation and cleanup of the namespaces of a test machine. */
import { type ChildProcess, spawn } from 'node:child_process'
import { openSync, readFileSync } from 'node:fs'

export const hostAddress = '192.0.2.1'
export const outsideAddress = '192.0.2.2'

/** A command on the test machine failed. The message includes its output. */
export class EngineError extends Error {
  override readonly name = 'EngineError'
  readonly code = 'ENGINE'
}

/** The root directory of another Docker Engine release to run instead of the installed one. */
const otherRoot = process.env.MIDONET_ENGINE_ROOT ?? ''
/** The build directory, which that engine must see because it contains the managed plugin. */
const built = new URL('../../../', import.meta.url).pathname

/** The script of PID 1, which sets up the machine, prints `ready`, and waits for the end of its input. */
const setUp = String.raw`
set -e
dir=$1
mount --make-rprivate /
mkdir -p $dir/cgroup $dir/docker $dir/midonet
mount --rbind /sys/fs/cgroup $dir/cgroup
mount -t sysfs sysfs /sys
mount --rbind $dir/cgroup /sys/fs/cgroup
mount -t tmpfs tmpfs /run
mkdir -p /run/netns /run/lock /var/lib/docker /var/lib/midonet
mount --bind $dir/docker /var/lib/docker
mount --bind $dir/midonet /var/lib/midonet
if [ -n "$2" ]; then
  # The engine has mounts of its own; as on a host, the agent is to see its containers' namespaces.
  mkdir -p /run/docker/netns
  mount -t tmpfs --make-shared tmpfs /run/docker/netns
  mount --bind $2 $2
  [ -L $2/var/run ] || { rm -rf $2/var/run; ln -s /run $2/var/run; }
  for folder in /proc /sys /dev /run /tmp /var/lib/docker /var/lib/midonet $3; do
    mkdir -p $2$folder
    mount --rbind $folder $2$folder
  done
  # Docker gives them to managed plugins.
  for file in hosts resolv.conf; do [ -e $2/etc/$file ] || touch $2/etc/$file; done
  mkdir -p $2/before
  # Only root can change its root folder, so other users run the client with the libraries of its release.
  mkdir /run/client
  mount --bind $2/usr /run/client
  libraries=$(echo /run/client/lib/*-linux-gnu)
  printf '#!/bin/sh\n[ -w / ] && exec chroot %s /usr/bin/docker "$@"\n' $2 >$dir/run-docker
  printf 'exec %s --library-path %s /run/client/bin/docker "$@"\n' $libraries/ld-linux* $libraries >>$dir/run-docker
  # The container runtime must not be in a chroot, because containers would escape from it.
  # One mount namespace serves every start of dockerd, because containers outlive it with live-restore.
  holder=$(unshare --mount --propagation unchanged sh -c 'cd $0 && pivot_root . before && cd / &&
    /usr/bin/busybox mount --make-rprivate /before && /usr/bin/busybox umount -l /before &&
    echo $$ && exec /usr/bin/busybox sleep 2147483647 >&-' $2 </dev/null &)
  [ -n "$holder" ]
  printf '#!/bin/sh\nexec nsenter -t %s -m -- /usr/sbin/dockerd "$@"\n' $holder >$dir/run-dockerd
  chmod 755 $dir/run-docker $dir/run-dockerd
  mount --bind $dir/run-docker /usr/bin/docker
  mount --bind $dir/run-dockerd /usr/sbin/dockerd
fi
echo 0 >/proc/sys/net/ipv4/ip_forward
ip link set lo up
ip netns add outside
# A new namespace inherits this setting from the machine.
ip netns exec outside sh -c 'echo 0 >/proc/sys/net/ipv4/ip_forward'
ip link add eth0 type veth peer name eth0 netns outside
ip address add ${hostAddress}/24 dev eth0
ip link set eth0 up
ip route add default via ${outsideAddress}
ip -n outside link set lo up
ip -n outside address add ${outsideAddress}/24 dev eth0
ip -n outside link set eth0 up
echo ready
while read -r _; do :; done
`

/** Starts PID 1 of a new machine. @throws EngineError */
export async function startMachine(
  dir: string,
  env: NodeJS.ProcessEnv,
): Promise<{ readonly first: ChildProcess; readonly pid: number }> {
  const own = ['--net', '--mount', '--pid', '--uts']
  const options = [...own, '--fork', '--kill-child', '--mount-proc']
  const words = ['bash', '--norc', '-c', setUp, 'machine', dir, otherRoot, built]
  const first = spawn('unshare', [...options, ...words], {
    env,
    stdio: ['pipe', 'pipe', openSync(`${dir}/machine.log`, 'a')],
  })
  await new Promise<void>((resolve, reject) => {
    const failed = () =>
      reject(new EngineError(`no machine: ${readFileSync(`${dir}/machine.log`, 'utf8')}`))
    first.once('exit', failed)
    first.stdout?.once('data', () => {
      first.off('exit', failed)
      resolve()
    })
  })
  // unshare has forked; its only child is the machine's first process.
  const children = readFileSync(`/proc/${first.pid}/task/${first.pid}/children`, 'utf8')
  return { first, pid: Number(children.trim()) }
}
