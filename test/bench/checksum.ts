/** The cost of TCP through VXLAN without the outer UDP checksum, as MidoNet sends it over IPv4, and with it. */
import { cardModels, plugIn } from '../vm/cards.ts'
import { GuestError } from '../vm/error.ts'
import { runInVm } from '../vm/vm.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

const megabytes = 20
const pairs = [0, 1]

/** Linux's own VXLAN interfaces send the traffic, because the datapath uses the same code and has no such setting. */
const scriptOf = (pair: number) => `
ip netns add a${pair}; ip netns add b${pair}
${plugIn(pair, 'card', [`a${pair}`, `b${pair}`])}
for round in 1 2 3; do for option in noudpcsum udpcsum; do
  for end in 'a 1 2' 'b 2 1'; do set -- $end
    ip netns exec "$1"${pair} sh -c "ip link del tunnel 2>/dev/null; ip link set card up
      ip address replace 192.0.2.$2/24 dev card
      ip link add tunnel up mtu 1450 type vxlan id 1 remote 192.0.2.$3 dstport 4789 $option
      ip address add 10.0.0.$2/24 dev tunnel"
  done
  ip netns exec b${pair} iperf3 -s -1 >/dev/null &
  ip netns exec a${pair} busybox ping -c 5 10.0.0.2 >/dev/null
  busy() { awk '/^cpu / { print $2 + $4 + $7 + $8 }' /proc/stat; }
  before=$(busy)
  ip netns exec a${pair} iperf3 -c 10.0.0.2 -n ${megabytes}M >/dev/null
  echo "result ${pair} $option $(($(busy) - before))"; wait
done; done`

export async function benchChecksum(): Promise<readonly Row[]> {
  const script = `set -e\n${pairs.map(scriptOf).join('\n')}`
  const { status, output } = await runInVm(script, { icount: true, hasCards: true })
  if (status !== 0) throw new GuestError(output)
  // A tick of /proc/stat is ten million instructions.
  const costOf = (pair: number, option: string) =>
    median(
      [...output.matchAll(new RegExp(`^result ${pair} ${option} (\\d+)`, 'gm'))].map(
        ([, ticks]) => (Number(ticks) * 1e7) / (megabytes * 2 ** 20),
      ),
    )
  return pairs.map((pair) => ({
    name: `checksum-${cardModels[pair]}`,
    unit: 'instructions per byte',
    ours: costOf(pair, 'noudpcsum'),
    peer: costOf(pair, 'udpcsum'),
    goal: 1,
    better: 'lower',
  }))
}
