/** fast-check with the seed of this run. Tests import it from here, so that none draws its own seed. */
import fc from 'fast-check'
import { isLong, seed, soakMs } from './effort.ts'

// The search has dozens of properties, so each gets a minute, or a tenth of a longer soak.
fc.configureGlobal({
  seed,
  includeErrorInReport: true,
  ...(isLong && { interruptAfterTimeLimit: Math.max(soakMs / 10, 60_000) }),
})

export default fc
