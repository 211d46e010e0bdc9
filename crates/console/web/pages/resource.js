export const ResourcePage = () => null;
