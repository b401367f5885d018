/**
 * The choice of a job's subnet. The job and the host cannot reach other users of its addresses, and Docker's default
 * pools have only about 30 subnets. Jobs therefore get small subnets of a range that networks rarely use.
 */
import { formatCidr, formatIp, overlaps, parseCidr } from '../../packet/address.ts'

/**
 * The ranges in the order of preference. The usual firewall rules for Docker admit 172.16.0.0/12, and Docker's pools
 * start at 172.17.0.0. The others are private, for benchmarks (RFC 2544) and for carriers (RFC 6598).
 */
export const jobRanges = [
  '172.16.208.0/20',
  '10.255.192.0/20',
  '198.19.192.0/20',
  '100.127.192.0/20',
] as const

const prefixLength = 29
const subnetSize = 2 ** (32 - prefixLength)
const perRange = 512
/** A wider block is a form of the default route, and not a network that is in use. */
const widestPrefix = 8

/** Returns the addresses of a job's subnet. The gateway's stands for the host. */
export function addressesIn(subnet: string): { gateway: string; containers: readonly string[] } {
  const first = parseCidr(subnet)?.address ?? 0
  const containers = Array.from({ length: subnetSize - 3 }, (_, at) => formatIp(first + 2 + at))
  return { gateway: formatIp(first + 1), containers }
}

/**
 * Returns a subnet that overlaps none of the `taken` blocks, or undefined. Different values of `turn` start the search
 * at different subnets, so that a job does not get the address of the previous one.
 */
export function chooseSubnet(taken: readonly string[], turn: number): string | undefined {
  const blocks = taken
    .flatMap((text) => parseCidr(text) ?? [])
    .filter((block) => block.prefixLength >= widestPrefix)
  for (const range of jobRanges.flatMap((text) => parseCidr(text) ?? [])) {
    const inRange = blocks.filter((block) => overlaps(range, block))
    for (let at = 0; at < perRange; at++) {
      const address = range.address + ((turn + at) % perRange) * subnetSize
      const subnet = { address, prefixLength }
      if (!inRange.some((block) => overlaps(subnet, block))) return formatCidr(subnet)
    }
  }
  return undefined
}
