/**
 * Three hosts as the machine of a suite that knows of one: its stations are spread over them
 * (`Stage.place`), and all of them have an agent that follows the same store.
 */
import { execFile } from 'node:child_process'
import { env, hostName, makeHosts, namespace, startStore, stopStore, underlayOf } from './hosts.ts'
import { type Machine, Stage } from './stage.ts'

const count = 3
const outputMax = 1 << 24

/** Sees the interfaces of its namespace in /sys, and shares the names of namespaces with all. */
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

/** Like the host's namespace, but what is run there can make further namespaces. */
function hostAt(index: number): Machine {
  const name = hostName(index)
  return {
    ...namespace(name),
    run: (command, ...args) =>
      new Promise((resolve) => {
        const mounts = ['unshare', '--mount', '--propagation', 'unchanged']
        const words = [`--net=/run/netns/${name}`, ...mounts, 'sh', '-c', entered, 'sh', command]
        execFile(
          'nsenter',
          [...words, ...args],
          { env, maxBuffer: outputMax },
          (error, stdout, stderr) => {
            const code = error === null ? 0 : typeof error.code === 'number' ? error.code : -1
            resolve({ code, stdout, stderr })
          },
        )
      }),
  }
}
