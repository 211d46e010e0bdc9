export const LeasesPage = () => null, LeasePage = () => null;
