/** The jobs that run the commands of the VPN and LAN guides. */
import { against, type Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = ['vpn', 'lan-address'].flatMap((name): Job[] => [
  { files: [`system/recipes/${name}`], shards: ['faults'] },
  { files: [`system/recipes/${name}`], shards: ['optional'], ...against('docker', 'sid') },
])
