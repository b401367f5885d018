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

/** Sets aside the machine's additional certificates. Node.js parses them at each start, which triples its duration. */
export function withoutCertificates(env: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  const { NODE_EXTRA_CA_CERTS: certificates, ...others } = env
  return { TEST_MACHINE_CERTIFICATES: certificates, ...others }
}

/** The command in this machine's network, for tests of installations that need package registries. */
export function online([program, args]: Command): Command {
  const { TEST_MACHINE_NETWORK: network, TEST_MACHINE_CERTIFICATES: certificates } = process.env
  if (network === undefined) return [program, args]
  const trust = certificates === undefined ? [] : ['env', `NODE_EXTRA_CA_CERTS=${certificates}`]
  return ['nsenter', [`--net=${network}`, ...trust, program, ...args]]
}
