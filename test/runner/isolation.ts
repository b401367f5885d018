/** System tests run side by side, each job in a network namespace and with namespace names of its own. */

/** A program and its arguments. */
export type Command = readonly [program: string, args: readonly string[]]

const setUp = `set -e
mkdir -p /run/netns /run/midonet-stations
mount -t tmpfs none /run/netns
mount -t tmpfs none /run/midonet-stations
ip link set lo up
exec "$@"`

/** The command in namespaces of its own. This process must outlive it. */
export function isolated([program, args]: Command): Command {
  const outside = `TEST_MACHINE_NETWORK=/proc/${process.pid}/ns/net`
  const inside = ['sh', '-c', setUp, 'isolated', 'env', outside, program, ...args]
  return ['unshare', ['--net', '--mount', ...inside]]
}

/** The command in this machine's network, for tests of installations that need package registries. */
export function online([program, args]: Command): Command {
  const network = process.env.TEST_MACHINE_NETWORK
  return network === undefined
    ? [program, args]
    : ['nsenter', [`--net=${network}`, program, ...args]]
}
