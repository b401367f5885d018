/**
 * Notifications of nftables transactions (linux/netfilter/nf_tables.h). They include the changes that
 * iptables-nft makes. The legacy iptables tables have no notifications.
 */
import { readU32 } from '../../packet/bytes.ts'
import type { RulesetEvent, RulesetMonitor } from '../link.ts'
import { decodeAttributes, findAttribute, type NetlinkMessage, payloadText } from './netlink.ts'
import { NetlinkMonitor } from './netlink-monitor.ts'

const netfilterProtocol = 12 // NETLINK_NETFILTER
const nftablesGroup = 7 // NFNLGRP_NFTABLES
/** NFT_MSG_NEWGEN of NFNL_SUBSYS_NFTABLES, which ends a transaction. */
const newGeneration = (10 << 8) | 15
/** The first attribute of a table, chain, rule, set, element list, object and flowtable. */
const tableName = 1
const generationPid = 2 // NFTA_GEN_PROC_PID
/** NFPROTO_* of linux/netfilter.h, as nft names them. */
const familyNames: Readonly<Record<number, string>> = {
  1: 'inet',
  2: 'ip',
  3: 'arp',
  5: 'netdev',
  7: 'bridge',
  10: 'ip6',
}

/** Reports the transactions of the thread's network namespace to `listener`. @throws SystemCallError */
export function monitorRuleset(listener: (event: RulesetEvent) => void): RulesetMonitor {
  let tables = new Set<string>()
  const message = ({ type, payload }: NetlinkMessage) => {
    const attributes = decodeAttributes(payload.subarray(4))
    if (type !== newGeneration) {
      const name = payloadText(findAttribute(attributes, tableName))
      tables.add(`${familyNames[payload[0] ?? 0] ?? payload[0]} ${name}`)
      return
    }
    const pid = findAttribute(attributes, generationPid)
    const changed = tables
    tables = new Set()
    listener({ kind: 'commit', tables: changed, pid: pid?.length === 4 ? readU32(pid, 0) : 0 })
  }
  const lost = () => {
    tables = new Set()
    listener({ kind: 'lost' })
  }
  const monitor = new NetlinkMonitor({
    protocol: netfilterProtocol,
    groups: [nftablesGroup],
    message,
    lost,
  })
  monitor.onPending(() => monitor.poll())
  return monitor
}
