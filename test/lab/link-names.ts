/** One name of each kind of interface that the agent creates on a host. */
import { parkedNameOf } from '../../datapath/linux/parked-link.ts'
import { linkNames } from '../../driver/model/endpoint/link-names.ts'
import { datapathInterface, interfaceFor } from '../../gateway/uplink/uplink.ts'
import { dnsProxyLink } from '../../names/interface-name.ts'
import { nameOf } from '../../simulator/compile/peer.ts'
import { speakerInterface } from '../../topology/bgp.ts'
import { readProjectFile } from './install/manual.ts'

/** Returns a name that is private to a source file. @throws RangeError if the file no longer matches */
function nameIn(path: string, pattern: RegExp): string {
  const name = pattern.exec(readProjectFile(path))?.[1]
  if (name === undefined) throw new RangeError(`${path} does not match ${pattern}`)
  return name
}

const { host, peer } = linkNames('endpoint')
const datapath = nameIn('core/worker/open-datapath.ts', /^const name = '(.*)'/m)
const taps = readProjectFile('datapath/ebpf/ebpf-datapath.ts').matchAll(
  /openTap\(links, `\$\{name\}(.*)`/g,
)

/** The names by the source file that creates the interfaces. */
export const linksBySource: Readonly<Record<string, readonly string[]>> = {
  // The user chooses the name of an interface that `midonet dpctl` adds.
  'core/worker/dpctl.ts': [],
  'core/worker/tunnel.ts': [nameOf({ kind: 'vxlan', port: 4789 }), nameOf({ kind: 'gre' })],
  'datapath/ebpf/ebpf-datapath.ts': [...taps].map(([, suffix]) => datapath + suffix),
  'datapath/linux/service-namespace.ts': [
    dnsProxyLink,
    parkedNameOf(dnsProxyLink),
    nameIn('neutron/metadata.ts', /^const linkName = '(.*)'/m),
  ],
  // The kernel creates an interface with the name of an Open vSwitch datapath.
  'datapath/ovs/module.ts': [datapath],
  'driver/cni/cni.ts': [host],
  'driver/plugin/join.ts': [host, peer],
  'bgp/namespace.ts': [speakerInterface('port')],
  'gateway/host/interface.ts': [
    interfaceFor('host', 'router'),
    datapathInterface({ id: 'a'.repeat(32) }),
  ],
}
