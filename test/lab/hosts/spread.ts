/**
 * An adapter that runs a single-host suite on three hosts. `Stage.place` spreads the endpoints over the
 * hosts, whose agents share one store.
 */
import { runCommand } from '../command.ts'
import { env, hostName, makeHosts, namespace, startStore, stopStore, underlayOf } from '../hosts.ts'
import { type Machine, Stage } from '../stage.ts'

const count = 3

/** Remounts /sys for the network namespace, and keeps sharing the named namespaces. */
const entered = 'mount --make-rprivate /sys; mount -t sysfs sysfs /sys; exec "$@"'

export async function openSpread(datapath: string): Promise<Machine> {
  const etcd = await startStore()
  makeHosts({ count })
  const settings = {
    ...etcd.settings,
    MIDONET_UNDERLAY: `${underlayOf(0).replace(/\d+$/, '0')}/24`,
    MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock',
  }
  const [first, ...rest] = Array.from({ length: count }, (_, index) => hostAt(index))
  const others = rest.map((machine) => new Stage(machine, datapath, settings))
  await Promise.all(others.map((stage) => stage.startAgent()))
  const close = async () => {
    await Promise.all(others.map((stage) => stage.close()))
    await stopStore(etcd)
  }
  return { ...(first ?? hostAt(0)), settings, others, close }
}

/** Returns a host's namespace in which commands can create further namespaces. */
function hostAt(index: number): Machine {
  const name = hostName(index)
  return {
    ...namespace(name),
    run: (command, ...args) => {
      const mounts = ['unshare', '--mount', '--propagation', 'unchanged']
      const words = [`--net=/run/netns/${name}`, ...mounts, 'sh', '-c', entered, 'sh', command]
      return runCommand('nsenter', [...words, ...args], { env })
    },
  }
}
