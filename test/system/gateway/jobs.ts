/** The jobs that test the host gateway, BGP and VTEPs. */
import { against, type Job } from '../../runner/job.ts'

/** The jobs of this folder. */
export const jobs: readonly Job[] = [
  {
    files: ['system/gateway/bgp'],
    match: ['the walk-through*', 'an advertised*', 'outbound traffic*', '*an uplink goes down'],
    shards: ['default'],
  },
  { files: ['system/gateway/bgp'], shards: ['faults'] },
  { files: ['system/gateway/bgp-hosts'], shards: ['faults'] },
  { files: ['system/gateway/bgp-virtual'], shards: ['faults'] },
  { files: ['system/gateway/forward-policy'], shards: ['default'] },
  { files: ['system/gateway/gateway'], shards: ['default'] },
  {
    files: ['system/gateway/gateway-firewalld'],
    shards: ['default'],
    needs: ['firewalld-bookworm'],
  },
  {
    files: ['system/gateway/gateway-firewalld'],
    shards: ['versions'],
    needs: ['firewalld-trixie'],
  },
  { files: ['system/gateway/nft-versions'], shards: ['default'], needs: ['firewall-trixie'] },
  { files: ['system/gateway/vtep'], shards: ['default', 'faults'] },
  { files: ['system/gateway/vtep-ovsdb'], shards: ['soaks'] },
  { files: ['system/gateway/bgp'], shards: ['versions'], ...against('frr', 'trixie') },
  { files: ['system/gateway/bgp'], shards: ['versions'], ...against('frr', 'sid') },
  { files: ['system/gateway/gateway'], shards: ['versions'], ...against('firewall', 'trixie') },
]
