/**
 * Feature detection for the kernel module. Distributions backport some features and omit others, so each is
 * tested. Actions are tested in a flow that no packet matches.
 */
import { type Capabilities, DatapathError } from '../datapath.ts'
import { findAttribute, type PayloadWriter, payloadU32 } from '../linux/netlink.ts'
import { attributesOf, type Module } from './module.ts'
import {
  actionAttr,
  checkLengthAttr,
  ctAttr,
  datapathAttr,
  flowAttr,
  flowCommand,
  keyAttr,
  meterAttr,
  meterCommand,
  vportAttr,
  vportCommand,
} from './protocol.ts'

/** The detected features. */
export interface Probed {
  readonly capabilities: Capabilities
  /** The features as text, for display. */
  readonly features: readonly string[]
  /** The upper bound of meter ids, or 0 if the module has no meters. */
  readonly metersMax: number
}

/**
 * Detects the features. `hasTable` is whether the netfilter table is accessible. @throws DatapathError if the
 * kernel does not respond
 */
export function probeModule(module: Module, hasTable: boolean): Probed {
  const tracks = hasTable && accepts(module, writeTracking)
  const metersMax = countMeters(module)
  const capabilities = {
    meter: metersMax > 0 && accepts(module, (list) => list.attributeU32(actionAttr.meter, 1)),
    clone: accepts(module, (list) =>
      list.nest(actionAttr.clone, (inner) => inner.attributeU32(actionAttr.output, 0)),
    ),
    checkPacketLength: accepts(module, (list) =>
      list.nest(actionAttr.checkLength, (check) =>
        check
          .attribute(checkLengthAttr.length, Uint8Array.of(100, 0))
          .nest(checkLengthAttr.greater, () => {})
          .nest(checkLengthAttr.lessEqual, () => {}),
      ),
    ),
    ct: tracks,
    track: tracks,
    guard: false,
  }
  const cache = payloadU32(findAttribute(module.attributes(), datapathAttr.masksCacheSize))
  const features = [
    ...(capabilities.meter ? [`meters up to ${metersMax}`] : ['no meters']),
    ...(capabilities.ct
      ? ['ct']
      : [hasTable ? 'no ct' : 'no ct without nf_conntrack_netlink and nfnetlink_cttimeout']),
    ...(capabilities.clone ? ['clone'] : ['no clone']),
    ...(capabilities.checkPacketLength ? ['check_pkt_len'] : ['no check_pkt_len']),
    ...(cache === undefined ? [] : [`masks cache of ${cache}`]),
    ...(hasUpcallStats(module) ? ['upcall statistics'] : []),
  ]
  return { capabilities, features, metersMax }
}

/** Writes every `ct` feature that MidoNet uses. A kernel can be built without any of them. */
function writeTracking(list: PayloadWriter): void {
  list.nest(actionAttr.ct, (ct) =>
    ct
      .attribute(ctAttr.commit, nothing)
      .attribute(ctAttr.zone, Uint8Array.of(1, 0))
      .attribute(ctAttr.mark, new Uint8Array(8).fill(1))
      .attribute(ctAttr.labels, new Uint8Array(32).fill(1))
      .attributeText(ctAttr.timeout, '')
      .nest(ctAttr.nat, () => {}),
  )
}

/** Returns the maximum number of meters, or 0 if the module has none. */
function countMeters(module: Module): number {
  const family = module.families.meter
  if (family === 0) return 0
  const payload = module.payload(meterCommand.features)
  const [reply] = module.query('read the meter features', family, payload, ['EOPNOTSUPP', 'EINVAL'])
  if (reply === undefined) return 0
  return payloadU32(findAttribute(attributesOf(reply), meterAttr.metersMax)) ?? 0
}

/** Returns whether the kernel accepts a flow with these actions. */
function accepts(module: Module, write: (list: PayloadWriter) => unknown): boolean {
  const payload = withKey(module.payload(flowCommand.create))
  payload.nest(flowAttr.actions, write).attribute(flowAttr.probe, nothing)
  try {
    module.change('try an action', module.families.flow, payload)
  } catch (error) {
    if (error instanceof DatapathError) return false
    throw error
  }
  const removal = withKey(module.payload(flowCommand.remove))
  module.change('remove the probe flow', module.families.flow, removal, ['ENOENT'])
  return true
}

/** Writes the key of an IPv4 packet with a recirculation id that is never used. */
function withKey(payload: PayloadWriter): PayloadWriter {
  return payload.nest(flowAttr.key, (key) =>
    key
      .attributeU32(keyAttr.recirculation, 0xffff_fffe)
      .attributeU32(keyAttr.inPort, 0)
      .attribute(keyAttr.ethernet, new Uint8Array(12))
      .attribute(keyAttr.etherType, Uint8Array.of(8, 0))
      .attribute(keyAttr.ipv4, new Uint8Array(12)),
  )
}

const nothing = new Uint8Array(0)

/** Queries the local vport 0, which always exists. */
function hasUpcallStats(module: Module): boolean {
  const payload = module.payload(vportCommand.get).attributeU32(vportAttr.number, 0)
  const [reply] = module.query('read a vport', module.families.vport, payload, ['ENODEV'])
  if (reply === undefined) return false
  return findAttribute(attributesOf(reply), vportAttr.upcallStats) !== undefined
}
