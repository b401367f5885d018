/** The sizes of the maps, and their change or replacement at a restart, on the real kernel. */
import test, { type ExecutionContext } from 'ava'
import { capacityOf } from '../../../core/host/capacity.ts'
import { openDatapath } from '../../../core/worker/open-datapath.ts'
import { Assembler, r0, r1 } from '../../../datapath/ebpf/assembler.ts'
import { attach, attachFilter, findAttached } from '../../../datapath/ebpf/attach.ts'
import { type BpfMap, describeProgramFd, loadProgram } from '../../../datapath/ebpf/bpf.ts'
import { type EbpfDatapath, openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { adoptMaps, closeMaps, type MapSizes } from '../../../datapath/ebpf/maps.ts'
import { NetlinkSocket } from '../../../datapath/linux/netlink.ts'
import { listLinks, routeProtocol } from '../../../datapath/linux/rtnetlink.ts'
import { close, interfaceIndex } from '../../../datapath/linux/syscall.ts'
import { findFilter } from '../../../datapath/linux/tc.ts'
import { createKey } from '../../../packet/flow-key.ts'
import { contains } from '../../../values/lookup.ts'
import { TrackedNet, udp } from '../../datapath/suite-track.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

enterFreshNetwork()
const taps = ['mda', 'mdb', 'mdc'].map((name) => new TapPort(name))
let current: EbpfDatapath = openEbpfDatapath()
let zone: number | undefined

function reopen(sizes: MapSizes): TrackedNet {
  current.close()
  current = openEbpfDatapath({ sizes })
  const world = {
    datapath: current,
    interfaces: taps.map(({ name }) => name),
    send(name: string, frame: Uint8Array) {
      current.wait(0)
      taps.find((tap) => tap.name === name)?.send(frame)
    },
    take: () => taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame }))),
    reopen: () => world,
  }
  const net = new TrackedNet(world, zone)
  zone = net.zone
  return net
}

/** Opens maps that no earlier program has. */
function openAfterBoot(sizes: MapSizes): TrackedNet {
  for (const { number } of current.ports()) current.removePort(number)
  return reopen(sizes)
}

const { flowLimit, connectionLimit, floodNodes } = capacityOf(2 ** 30)
const small = { flows: flowLimit, connections: connectionLimit, floodNodes, keepsConnections: true }
const request = (srcPort: number) => udp({ src: '10.0.0.1', dst: '10.0.0.2', srcPort, dstPort: 2 })
const reply = (dstPort: number) => udp({ src: '10.0.0.2', dst: '10.0.0.1', srcPort: 2, dstPort })
const mapsMb = () => Number(current.mapBytes?.()) / 1e6

test.after.always(() => current.close())

test.serial('the maps of a host with 1 GiB take a third of those of a large one', (t) => {
  openAfterBoot({})
  const large = mapsMb()
  openAfterBoot(small)
  t.true(mapsMb() > 5 && mapsMb() < large / 3, `${mapsMb()} and ${large} MB`)
})

test.serial('an upgrade shrinks the connection table only if its connections fit', (t) => {
  for (const [count, shrinks] of [
    [100, true],
    [3_000, false],
  ] as const) {
    const net = openAfterBoot({})
    const large = mapsMb()
    const ports = Array.from({ length: count }, (_, at) => 1 + at)
    t.true(ports.every((port) => net.passes('there', request(port))))
    const upgraded = reopen({ ...small, connections: 2_048 })
    t.is(mapsMb() < large / 2, shrinks)
    t.true(ports.every((port) => upgraded.passes('back', reply(port))))
  }
})

/** Loads a program that refers to some maps, and drops all packets. */
function loadDropping(t: ExecutionContext, maps: Readonly<Record<string, BpfMap>>) {
  const a = new Assembler()
  for (const name of Object.keys(maps)) a.map(r1, name)
  a.mov(r0, 2)
  a.exit()
  const fd = loadProgram('midonet_old', { ...a.finish(), functions: [] }, maps)
  t.teardown(() => close(fd))
  return { fd, id: describeProgramFd(fd).id }
}

for (const [title, missing, isAdopted] of [
  ['from before 0.3.0 are replaced', ['points', 'pools', 'affinities'], false],
  ['of a kernel without BTF are adopted', ['pools', 'affinities', 'floods'], true],
] as const)
  test.serial(`the maps ${title}`, (t) => {
    const links = new NetlinkSocket(routeProtocol)
    t.teardown(() => links.close())
    t.true(openAfterBoot(small).passes('there', request(1)))
    const ports = current.ports()
    const programIds = () =>
      ports.map(({ number }) => findAttached(links, number, 'midonet')?.programId ?? 0)
    const maps = adoptMaps(programIds()[0] ?? 0, small) ?? t.fail()
    const used = Object.entries(maps.byName).filter(([name]) => !contains(missing, name))
    const old = loadDropping(t, Object.fromEntries(used))
    closeMaps(maps)
    for (const { number: index, name: interfaceName } of ports)
      attach(links, { index, interfaceName, direction: 'ingress' }, 'midonet', old)

    current.close()
    current = openEbpfDatapath({ sizes: small })
    t.is([...current.flows()].length, isAdopted ? 2 : 0)
    t.is([...current.connections.list()].length, isAdopted ? 1 : 0)
    t.deepEqual(current.ports(), ports)
    t.false(programIds().some((id) => id === 0 || id === old.id))
    t.is(reopen(small).passes('back', reply(1)), isAdopted)
  })

test.serial('the filters of the fast path are removed at a start', async (t) => {
  const links = new NetlinkSocket(routeProtocol)
  t.teardown(() => links.close())
  const device = new TapPort('wan')
  const index = interfaceIndex(device.name)
  const directions = ['ingress', 'egress'] as const
  const names = () => directions.map((direction) => findFilter(links, index, direction)?.name)
  for (const direction of directions)
    attachFilter(links, index, direction, 'midonet-fast', loadDropping(t, {}).fd)
  t.deepEqual(names(), ['midonet-fast', 'midonet-fast'])
  current.close()
  const { datapath } = await openDatapath({
    datapath: 'ebpf',
    stateDir: '/nonexistent',
    sizes: small,
  })
  datapath.close()
  current = openEbpfDatapath()
  t.deepEqual(names(), [undefined, undefined])
})

test.serial('a higher flow limit takes effect at a restart, and keeps the flows', (t) => {
  openAfterBoot({ ...small, flows: 1_000 })
  const mask = createKey().fill(0xffff_ffff)
  const install = (from: number, to: number) => {
    for (let at = from; at < to; at++)
      current.install({ key: createKey().fill(at, 10, 11), mask }, [{ kind: 'output', port: at }])
  }
  const count = () =>
    [...current.flows()].filter(({ key, actions }) => Object(actions?.[0]).port === key[10]).length
  install(1, 10_001)
  t.throws(() => install(10_001, 20_001), { code: 'ENOSPC' })
  const before = count()
  t.true(reopen({ ...small, flows: 65_000 }).passes('there', request(1)))
  t.is(count(), before)
  install(20_001, 40_001)
  t.is(count(), before + 20_000)
})

test.serial(
  'the program for sent packets survives a planned restart while there are ports',
  (t) => {
    const links = new NetlinkSocket(routeProtocol)
    t.teardown(() => links.close())
    const programId = () => {
      const tap = listLinks(links).find(({ name }) => name === 'midonet-in')
      return tap && findAttached(links, tap.index, 'midonet', 'egress')?.programId
    }
    openAfterBoot(small)
    const first = programId()
    current.handOver()
    reopen(small)
    t.true(first !== undefined && programId() === first)
    current.handOver()
    reopen({ ...small, connections: 4_096, keepsConnections: false })
    t.not(programId(), first)
    for (const { number } of current.ports()) current.removePort(number)
    current.handOver()
    current.close()
    t.is(programId(), undefined)
    current = openEbpfDatapath()
  },
)
