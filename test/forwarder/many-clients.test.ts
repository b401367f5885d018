/** On a datapath with guards, the flows that packets leave behind serve all external clients, and take few masks. */
import test from 'ava'
import { limits } from '../../forwarder/flow/masks.ts'
import { formatIp } from '../../packet/address.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { ethernet, ip } from '../isolation/frames.ts'
import { natPaths, type Packet, replyTo, TranslatingWorld } from './translating-world.ts'

const isExternal = (address: string) => !/^(10|169)\./.test(address)
const paths = Object.entries(natPaths).filter(([, { src, dst }]) => [src, dst].some(isExternal))

/** Each of these rules gives the denied packets of a port another mask. */
function useUpMasks(net: TranslatingWorld): void {
  net.run(
    'chain noise',
    'bridge noisy',
    'port noisy on noisy if=noisy',
    'filter port noisy in=noise',
  )
  for (let n = 1; n <= 60; n++)
    net.run(
      `rule noise${n} in noise at ${n} drop protocol=${150 + n} src=0.0.0.0/${1 + (n % 8)} dst=0.0.0.0/${1 + (n >> 3)}`,
    )
  for (let n = 1; n <= 60; n++)
    net.world.send(
      'noisy',
      ethernet('02:00:00:00:00:99', '01:00:5e:00:00:01', ip('0.0.0.1', '0.0.0.2', 150 + n, [])),
    )
}

for (const [name, path] of paths)
  for (const isCrowded of [false, true])
    test(`new peers cause no upcall: ${name}${isCrowded ? ', beside a port that takes all masks' : ''}`, (t) => {
      const net = new TranslatingWorld(true, { guard: true, masksMax: 64 })
      if (isCrowded) useUpMasks(net)
      t.is(net.world.datapath.counters().masks >= limits.free, isCrowded)
      let peers = 0
      const upcallsOf = (count: number) => {
        const before = net.upcalls
        for (const end = peers + count; peers < end; peers++) {
          const peer = {
            [isExternal(path.src) ? 'src' : 'dst']: formatIp(0x0b00_0001 + peers * 500_009),
          }
          const request: Packet = { ...path, ...peer, protocol: 'tcp', srcPort: 1_024 + 17 * peers }
          const arrived = net.send(request, tcpSyn) ?? t.fail(JSON.stringify(request))
          t.deepEqual(net.send(replyTo(arrived), tcpSyn | tcpAck), replyTo(request))
        }
        return net.upcalls - before
      }
      // A fixed mask has all 256 values of the hash that selects a member, and each costs two upcalls.
      if (isCrowded) return t.true(upcallsOf(1_000) < (name.endsWith('VIP') ? 540 : 20))
      upcallsOf(100)
      t.is(upcallsOf(300), 0)
      net.world.restart()
      while (net.world.forwarder.prepare());
      net.world.wait(2_000)
      t.is(upcallsOf(100), 0, 'after a restart')
      net.run('rule unrelated in up-in at 9999999 accept')
      while (net.world.forwarder.prepare());
      return t.is(upcallsOf(100), 0, 'after a change')
    })
