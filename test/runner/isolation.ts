/**
 * Files of system tests run side by side, each in a network namespace and with names of namespaces of
 * its own. What they download needs the machine's network, one download at a time.
 */
import { tmpdir } from 'node:os'
import { join } from 'node:path'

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

/** The command where package registries are reached, when no other such command runs. */
export function downloading([program, args]: Command): Command {
  const network = process.env.TEST_MACHINE_NETWORK
  const enter = network === undefined ? [] : ['nsenter', `--net=${network}`]
  return ['flock', [join(tmpdir(), 'midonet-downloads.lock'), ...enter, program, ...args]]
}
