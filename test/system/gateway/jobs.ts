/** The jobs that test the host gateway, BGP and VTEPs. */
import { against, type Job } from '../../runner/job.ts'

/** The jobs of this folder. */
export const jobs: readonly Job[] = [
  {
    files: ['system/gateway/bgp'],
    match: ['the walk-through*'],
    shards: ['default'],
  },
  { files: ['system/gateway/bgp'], shards: ['faults'] },
  { files: ['system/gateway/bgp-hosts'], shards: ['faults'] },
  { files: ['system/gateway/bgp-virtual'], shards: ['faults'] },
  { files: ['system/gateway/forward-policy'], shards: ['features'] },
  { files: ['system/gateway/gateway'], shards: ['features'] },
  {
    files: ['system/gateway/gateway-firewalld'],
    shards: ['features'],
    needs: ['firewalld-bookworm'],
  },
  {
    files: ['system/gateway/gateway-firewalld'],
    shards: ['optional'],
    needs: ['firewalld-trixie'],
  },
  { files: ['system/gateway/nft-versions'], shards: ['features'], needs: ['firewall-trixie'] },
  { files: ['system/gateway/vtep'], shards: ['default', 'faults'] },
  { files: ['system/gateway/vtep-ovsdb'], shards: ['soaks', 'search'] },
  { files: ['system/gateway/bgp'], shards: ['optional'], ...against('frr', 'trixie') },
  { files: ['system/gateway/bgp'], shards: ['optional'], ...against('frr', 'sid') },
  { files: ['system/gateway/gateway'], shards: ['optional'], ...against('firewall', 'trixie') },
]
