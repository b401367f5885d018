/** The jobs that run Docker's clients and other tools through the Docker API proxy. */
import { against, type Job } from '../../runner/job.ts'

const proxy = ['system/tools/docker-proxy']

export const jobs: readonly Job[] = [
  { files: proxy, shards: ['default', 'versions'] },
  { files: proxy, shards: ['optional'], ...against('docker', 'sid') },
  {
    files: ['system/tools/proxy-tools'],
    shards: ['versions'],
    ...against('docker', 'sid', ['conda-compose', 'conda-traefik']),
  },
  { files: ['system/tools/proxy-plugin'], shards: ['install'], needs: ['plugin'] },
]
