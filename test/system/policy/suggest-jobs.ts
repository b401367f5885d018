/** The jobs that test observe mode and `midonet policy`. The download `docker-sid` also provides Compose 2. */
import { against, type Job } from '../../runner/job.ts'

const suggest = { name: 'policy-suggest', files: ['system/policy/suggest'] }
const roundTrip = { files: ['system/policy/round-trip'] }

export const jobs: readonly Job[] = [
  { ...roundTrip, variant: 'fixed', shards: ['default'] },
  { ...roundTrip, shards: ['soaks', 'search'], needs: ['conda-compose', 'docker-trixie'] },
  { name: 'policy-plan', files: ['system/policy/plan'], shards: ['features'] },
  { ...suggest, shards: ['faults'], needs: ['docker-sid'] },
  { ...suggest, shards: ['optional'], ...against('docker', 'trixie', ['docker-sid']) },
  { ...suggest, shards: ['optional'], ...against('docker', 'sid') },
]
